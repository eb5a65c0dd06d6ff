------------------------------- MODULE Switch -------------------------------
(***************************************************************************)
(* Rolling edits. The log names the active code: a switch is an entry that *)
(* is a code's number. A replica may restart with any code before any of   *)
(* its steps, so each step chooses a code, and none is stored.             *)
(*                                                                         *)
(* Effects.tla shows that an entry keeps its effect, and that messages     *)
(* carry it. So a replica may take any call that a peer has in that order, *)
(* and only the other executions are recorded. Reports and timers only     *)
(* decide when a leader switches, so here it always may.                   *)
(***************************************************************************)
EXTENDS Bounded

CONSTANTS
    Converts,   \* whether the switch is a conversion, which has no effect
    HasFlaw,    \* whether the conversion fails on some states
    HasConsent  \* whether corrected code may run the conversion

VARIABLES
    converter,  \* [replica]: the code that has converted its state; Old for none
    executions  \* each call that has run: the log that ends with it, and the code

Old == 0
New == 1
Corrected == 2
Code == {Old, New} \cup IF HasConsent THEN {Corrected} ELSE {}

SwitchInit == Init /\ executions = {} /\ converter = [r \in Replica |-> Old]

Front(log) == UpTo(log, Len(log) - 1)
Committed(n) == UpTo(n.log, n.committed)
Active(log) == IF New \in Entries(log) THEN New ELSE Old
EndsWithSwitch(log) == Active(log) # Active(Front(log))
IsConverted(log) == Converts /\ Active(log) = New

\* Code: replication.rsm.state:ReplicatedState.append
\* Code: replication.replica:Replica._admit
MayExecute(code, log) == code = Active(log)

\* Code: replication.rsm.active_code:converting_code
MayConvert(code, log) == code = Active(log) \/ code = Corrected

\* The effect of a call fits only what the named code has converted.
\* Code: replication.rsm.state:ReplicatedState._appendable
\* Code: replication.rsm.state:ReplicatedState._replay_entry
Fits(code, log) == code # Corrected \/ EndsWithSwitch(log)

\* Replica r has got a new log. A switch runs when it is committed, and nothing
\* follows it until then.
\* Code: replication.rsm.state:ReplicatedState._configure
Take(r, code) == LET new == node'[r] IN
    /\ Active(Front(new.log)) = New => Active(Committed(new)) = New
    /\ IF IsConverted(Committed(new)) /\ ~IsConverted(Committed(node[r]))
       THEN MayConvert(code, new.log) /\ converter' = [converter EXCEPT ![r] = code]
       ELSE UNCHANGED converter
    /\ Fits(converter'[r], new.log)

\* A conversion's effect is a checkpoint.
\* Code: replication.rsm.state:ReplicatedState.install
Install(r, o) ==
    /\ IsConverted(Committed(node[o])) /\ Learn(r, Committed(node[o]))
    /\ converter' = [converter EXCEPT ![r] = converter[o]]

\* Replica r executes the calls of its new log after position p.
Execute(r, code, p) == LET log == node'[r].log
                           calls == {q \in p + 1..Len(log) : log[q] \in Request} IN
    executions' = executions \cup {<<UpTo(log, q), code>> : q \in calls}

\* No effect exists beyond the longest prefix that a voter has.
\* Code: replication.views.merge:longest_prefix
Known(merged, Q) ==
    Max({Len(CommitBase(Q))} \cup {p \in 0..Len(merged) : \E m \in Latest(Q) : UpTo(merged, p) \preceq m.log})

\* An applier that leads ends the log there.
\* Code: replication.views.view_change:ViewChange._merge
Cut(code, merged, Q) == IF MayExecute(code, merged) THEN merged ELSE UpTo(merged, Known(merged, Q))

\* The leader may have more votes than it merges. It drops another code's
\* conversion if f+1 of them lack it. Otherwise it starts no view.
\* Code: replication.views.merge:count_lacking
LackingNeeded == Majority
Bases(code, Q, all) == LET kept == Kept(Q) IN
    IF ~(Converts /\ EndsWithSwitch(kept) /\ kept # CommitBase(Q)) \/ MayConvert(code, kept) THEN {kept}
    ELSE IF Cardinality({m \in all : ~(kept \preceq m.log)}) >= LackingNeeded THEN {Front(kept)} ELSE {}

Fails(log) == HasFlaw /\ Len(log) = 1

\* The leader has tried the conversion on the log that the switch follows.
\* Code: replication.views.config_barrier:ConfigBarrier.sealed
Tried(r, log) == log

\* Code: replication.reconfig.switch:Switching._switch
Endings(r, code, log) ==
    IF code = New /\ Active(log) = Old /\ ~Fails(Tried(r, log)) THEN {log, Append(log, New)} ELSE {log}

\* As Start, but it does not require Kept(Q). Durability shows what is lost.
StartOrSwitch(v, code, others) ==
    LET r == Leader(v)
        own == VoteOf(r, v, Blank.incarnations)
        Q == others \cup {own} IN
    /\ MayVote(r, v, Blank.incarnations) /\ CommitBase(Q) \preceq node[r].log
    /\ \E base \in Bases(code, Q, VotesFor(v) \cup {own}) :
       \E rest \in {log \in Log : Entries(log) \subseteq UNION {Entries(m.log) : m \in Q} \ Entries(base)} :
       \E log \in Endings(r, code, Cut(code, base \o rest, Q)) :
          LET s == [view |-> v, log |-> log, commitBase |-> Len(CommitBase(Q)),
                    incarnations |-> Blank.incarnations, admitted |-> Blank.incarnations] IN
          /\ starts' = starts \cup {s} /\ Become(r, InView(node[r], s)) /\ UNCHANGED votes
          /\ Take(r, code) /\ Execute(r, code, Known(log, Q))

Follow(r) ==
    \/ Serves(r) /\ \E log \in Prepared(node[r].view) : Match(r, log)
    \/ Serves(r) /\ HasCommits /\ \E p \in 1..node[r].matched : Commit(r, p)
    \/ \E s \in starts : s.view <= LastServing /\ Enter(r, s)

\* Only the last view can meet a conversion, and so needs more than f+1 votes.
MayStillVote(v) == Cardinality(VotesFor(v)) < F \/ (Converts /\ v > 1)

SwitchNext == \E r \in Replica :
    \/ \E code \in Code, request \in Request :
          /\ Serves(r) /\ MayExecute(code, node[r].log)
          /\ Accept(r, request) /\ Take(r, code) /\ Execute(r, code, Len(node[r].log))
    \/ Follow(r) /\ (\E code \in Code : Take(r, code)) /\ UNCHANGED executions
    \/ \E o \in Replica : Install(r, o) /\ Fits(converter[o], node'[r].log) /\ UNCHANGED executions
    \/ \E v \in 1..MaxView :
          IF r # Leader(v)
          THEN MayStillVote(v) /\ Vote(r, v, Blank.incarnations) /\ UNCHANGED <<converter, executions>>
          ELSE \E code \in Code, others \in {Q \in SUBSET VotesFor(v) : Cardinality(Q) = F} :
                  StartOrSwitch(v, code, others)

\* A call runs only with the code that the log before it names.
OneCode == \A execution \in executions : execution[2] = Active(execution[1])

\* Only the named code converts, or else no call follows.
OneConversion == \A r \in Replica : IsConverted(Committed(node[r])) =>
    converter[r] = New \/ (converter[r] = Corrected /\ EndsWithSwitch(node[r].log))

\* A failed trial leaves no entry.
NoFailedConversion == \A s \in starts : EndsWithSwitch(s.log) => ~Fails(Front(s.log))

-----------------------------------------------------------------------------
(* Weakened rules. Each replaces one definition, and TLC must refute it.   *)

Uncut(code, merged, Q) == merged
CutAtCommitBase(code, merged, Q) == IF MayExecute(code, merged) THEN merged ELSE CommitBase(Q)
OwnLog(r, log) == node[r].log
=============================================================================
