------------------------------- MODULE Trace --------------------------------
(* Replays the simulator's steps, which recorder.py writes. Each must be a *)
(* step of Adaptive that leads to the recorded state. If one is not, TLC   *)
(* reports a deadlock.                                                     *)
EXTENDS Adaptive, Json, TLC

VARIABLE done   \* the number of steps so far

Steps == ndJsonDeserialize("steps.ndjson")
RoundRobin(v) == v % Cardinality(Replica)
Known(e) == [r \in Replica |-> e.incarnations[r + 1]]

\* The code of Speculative Paxos keeps no matched position.
HasState(n, e) == n.log = e.log /\ n.committed = e.committed /\ (IsAdaptive => n.matched = e.matched)

IsVote(m, e) ==
    /\ m.from = e.replica /\ m.view = e.view /\ m.lastNormalView = e.lastNormalView
    /\ m.incarnations = Known(e) /\ HasState(m, e)

ReplicaStep(r, e) ==
    /\ CASE e.action = "Accept" -> Accept(r, e.log[Len(e.log)])
         [] e.action = "Match"  -> Match(r, UpTo(e.log, e.matched))
         [] e.action = "Commit" -> Commit(r, e.committed) \/ Learn(r, UpTo(e.log, e.committed))
         [] e.action = "Vote"   -> Vote(r, e.view, Known(e))
         [] e.action = "Start"  -> Start(e.view, {m \in votes : \E o \in Entries(e.votes) : IsVote(m, o)}, Known(e), e.log)
         [] e.action = "Enter"  -> \E s \in starts : s.view = e.view /\ Enter(r, s)
    /\ HasState(node'[r], e)
    /\ InService(node'[r]) => node'[r].view = e.view

\* A reply counts only if the specification lets its sender name that log.
HasQuorum(e, IsQuorum(_, _, _)) ==
    \E g \in Entries(e.groups) :
        IsQuorum(g.view, {r \in Entries(g.held) : g.log = <<>> \/ r \in Holders(g.view, g.log)},
                         {r \in Entries(g.matched) : g.log = <<>> \/ r \in Matchers(g.view, g.log)})

IsFinal(e) == \E log \in final : Len(log) = e.position /\ log[e.position] = e.request

Reset ==
    /\ node' = [r \in Replica |-> Blank]
    /\ held' = NoLogs /\ acked' = NoLogs
    /\ final' = {} /\ votes' = {} /\ starts' = {}
    /\ query' = NoQuery
    /\ UNCHANGED <<disk, early>>

TraceInit == Init /\ done = 0

TraceNext ==
    IF done = Len(Steps) THEN UNCHANGED <<vars, done>> ELSE
    LET e == Steps[done + 1] IN
    /\ done' = done + 1
    /\ CASE e.action = "Reset" -> Reset
         [] e.action = "Crash" -> Crash(e.replica)
         [] e.action = "Write" -> HasQuorum(e, IsWrite) /\ UNCHANGED vars
         [] e.action = "Read"  -> HasQuorum(e, IsRead) /\ UNCHANGED vars
         [] e.action = "Final" -> IsFinal(e) /\ UNCHANGED vars
         [] OTHER -> ReplicaStep(e.replica, e)

\* The steps determine the state, so TLC need not hash or print the rest.
Progress == [done |-> done]
=============================================================================
