------------------------------ MODULE Bounded -------------------------------
(* The steps of Adaptive that TLC tries. worlds.py sets the constants.     *)
EXTENDS Adaptive, TLC

CONSTANTS
    L0, L1, L2,     \* the leaders of the views
    LastServing,    \* a higher view only starts, which decides Durability
    HasCommits,     \* without commits, every entry goes through the merge
    HasRead,
    HasFence

LeaderOf(v) == <<L0, L1, L2>>[v + 1]
Symmetry == Permutations(Request) \cup Permutations(Replica \ {Leader(v) : v \in View})

Serves(r) == node[r].view <= LastServing
VotesFor(v) == {m \in votes : m.view = v}
Crashed == {r \in Replica : node[r].incarnations[r] > 0}
Knowable == {Blank.incarnations, [r \in Replica |-> node[r].incarnations[r]]}

\* Without commits and crashes, a vote for a view that only starts is the
\* voter's last step, and disables no other. So these votes can come last.
IsEnding == ~HasCommits /\ MaxIncarnation = 0 /\ VotesFor(LastServing + 1) # {}

Serve(r) ==
    \/ \E request \in Request : Accept(r, request)
    \/ \E log \in Prepared(node[r].view) : Match(r, log)
    \/ HasCommits /\ \E p \in 1..node[r].matched : Commit(r, p)

\* A vote that is not merged only restricts its sender, unless that goes on to
\* fetch committed entries. So without commits, only f followers vote.
ChangeView(v, known) ==
    \/ \E r \in Replica :
          /\ ~HasCommits => r # Leader(v) /\ Cardinality(VotesFor(v)) < F
          /\ Vote(r, v, known)
    \/ /\ MayVote(Leader(v), v, known)
       /\ \E others \in {Q \in SUBSET VotesFor(v) : Cardinality(Q) = F} :
             \E log \in IF v <= LastServing THEN Log ELSE {Kept(others \cup {VoteOf(Leader(v), v, known)})} :
                Start(v, others, known, log)

\* Nobody can observe entries that are neither synced nor sent, so the steps of
\* other replicas can wait. Several such entries matter only if they are sent.
Gathering == {r \in Replica : HasUnsynced(node[r], disk[r]) /\ node[r].log \notin early[node[r].view]}

Gather(r) ==
    \/ PrepareEarly(r)
    \/ Leads(r) /\ IsFenced(node[r], disk[r]) /\ \E request \in Request : Accept(r, request)

\* A commit gets no Sync of its own: a replica that forgets it can commit again.
SyncOrRestart(r) == (HasUnsynced(node[r], disk[r]) /\ Sync(r)) \/ Restart(r)

BoundedNext ==
    IF Gathering # {} THEN \E r \in Gathering : Gather(r) \/ SyncOrRestart(r) ELSE
    IF IsEnding THEN ChangeView(MaxView, Blank.incarnations) ELSE
    \/ \E r \in Replica : Serves(r) /\ Serve(r)
    \/ HasCommits /\ \E log \in IF IsAdaptive THEN final ELSE Completed, r \in Replica : Learn(r, log)
    \/ \E v \in 1..MaxView, known \in Knowable : ChangeView(v, known)
    \/ \E s \in starts : s.view <= LastServing /\ \E r \in Replica : Enter(r, s)
    \/ Crashed = {} /\ \E r \in Replica : Crash(r)
    \/ \E r \in Replica : SyncOrRestart(r)
    \/ HasFence /\ \E r \in Replica : ~IsFenced(node[r], disk[r]) /\ Fence(r)
    \/ HasRead /\ SendQuery

\* An invariant for disks, since Durability counts only replies and would miss a
\* commit of unsynced entries. All commits are from serving views.
DurableCommits == \A s \in starts : s.view > LastServing => \A log \in final : log \preceq s.log

\* Without commits, crashes and disks, adaptive states count as equal if they
\* differ only in messages that can no longer matter: replies that contradict
\* the leader's log, if every fast quorum has the leader, and votes for a view
\* that has started.
Relevant ==
    <<node, acked, starts, query,
      [v \in 0..LastServing |-> LET own == Longest(Prepared(v) \cup {<<>>}) IN
          IF IsFast(v, Replica \ {Leader(v)}) THEN held[v] ELSE
          [r \in Replica |-> {log \in held[v][r] : log \preceq own \/ own \preceq log}]],
      {m \in votes : \A s \in starts : s.view # m.view}>>

\* A constraint: all replicas are on the slow path, and a minority with the
\* first leader stays in view 0.
Partitioned == LET behind == {r \in Replica : held[0][r] # {}} \cup {L0} IN
    /\ Cardinality(behind) <= F /\ L1 \notin behind
    /\ \A r \in behind : node[r].view = 0
    /\ \A r \in Replica : node[r].matched = Len(node[r].log)

-----------------------------------------------------------------------------
(* Weakened rules. Each replaces one definition, and TLC must refute it.   *)

SmallSuperquorum == F + (F + 1) \div 2
FastWithoutLeader(v, H) == Cardinality(H) >= Superquorum
MinoritySuffices(M) == Cardinality(M) >= F

UnmatchedRead(v, H, M) == Cardinality(H) >= Majority /\ Leader(v) \in H
MinorityRead(v, H, M) == Cardinality(M) >= F /\ Leader(v) \in M
FastReadWithoutLeader(v, H, M) == FastWithoutLeader(v, H) \/ IsSlow(M)
MinorityOfFollowers(v, H, M) == Cardinality(M \ {Leader(v)}) >= F
AlwaysMatched(r, n) == [from |-> r, view |-> n.view, log |-> n.log, isMatched |-> TRUE]

Truncated(own, log) == log
Unchecked(a, b) == TRUE

SmallSupport == (F + 1) \div 2
LargeSupport == (F + 1) \div 2 + 2
AllVotes(Q) == Q
OnlySupported(Q) == Supported(Latest(Q), CommitBase(Q), MergeSupport)
LongerOfBoth(Q) == Longest({MatchedPrefix(Q), OnlySupported(Q)})
KnownToAny(Q) == Highest({m.incarnations : m \in Q})

RepliesAtOnce(n, d) == IsNormal(n)
LeaderRepliesEarly(n, d) == IsNormal(n) /\ (HasUnsynced(n, d) => IsFenced(n, d))

\* A follower recovers its matched position only from StartViews and commits.
WithoutMatched(r, n) ==
    IF r = Leader(n.lastNormalView) \/ n.lastNormalView # disk[r].lastNormalView THEN n
    ELSE [n EXCEPT !.matched = Min({@, Max({disk[r].matched, n.committed})})]
=============================================================================
