------------------------------ MODULE Effects -------------------------------
(***************************************************************************)
(* Edited code. All replicas crash, and restart with code that gives each  *)
(* call another effect. So an effect is named by the code that made it.    *)
(*                                                                         *)
(* An entry is synced with its effect, so no disk is needed here. Messages *)
(* from before the crash are lost. A replica that takes no further step    *)
(* stands for one that is lost.                                            *)
(***************************************************************************)
EXTENDS Bounded

CONSTANT MaxCode    \* the number of edits

VARIABLES
    code,       \* the code that all replicas run
    effects,    \* [replica]: the effect of each entry of its log
    offered,    \* [replica]: up to here, other code may have executed its log
    restarted,  \* the replicas that have committed no mark since the crash
    extras,     \* what each vote and StartView carries besides; see Extra
    answers     \* what Shown had at the crashes

EffectsInit ==
    /\ Init /\ code = 0 /\ restarted = {} /\ extras = {} /\ answers = {}
    /\ effects = [r \in Replica |-> <<>>] /\ offered = [r \in Replica |-> 0]

\* The mark of a view is an empty entry. Here it is the view's number.
IsMark(entry) == entry \notin Request

Extra(message, offer, needsMark) == [message |-> message, offer |-> offer, needsMark |-> needsMark]
ExtrasOf(messages) == {e \in extras : e.message \in messages}
OfferFor(carried) == UNION {e.offer : e \in carried}

\* An offer has effects, each with the log that ends with its entry.
\* Code: replication.recovery.effect_transfer:EffectTransfer.offer
Offer(log, own, first, last) == {<<UpTo(log, p), own[p]>> : p \in first..last}

\* Code: replication.views.view_log:ViewLog.offer
VoteOffer(r) == Offer(node[r].log, effects[r], node[r].committed + 1, offered[r])

\* Code: replication.views.view_log:ViewLog.with_offer
StartViewOffer(r, s) == Offer(s.log, effects'[r], s.commitBase + 1, offered'[r])

\* Code: replication.recovery.state_transfer:StateTransfer._offer_for
EntriesOffer(r) == Offer(node[r].log, effects[r], 1, offered[r])

\* A replica offers what it has applied, and all that precedes a mark.
OfferedUntil(kept, taken) == Max({kept} \cup taken)

\* Replica r has got a new log. An entry that it had keeps its effect. Another
\* one gets the offered effect, or else is executed.
\* Code: replication.rsm.state:ReplicatedState.adopt
Take(r, offer) ==
    LET log == node'[r].log
        kept == Max({p \in 0..Len(log) : UpTo(log, p) \preceq node[r].log})
        Found(p) == {pair[2] : pair \in {o \in offer : o[1] = UpTo(log, p)}}
        taken == {p \in kept + 1..Len(log) : Found(p) # {} \/ IsMark(log[p])} IN
    /\ effects' = [effects EXCEPT ![r] =
          [p \in 1..Len(log) |-> CASE p <= kept -> @[p]
                                   [] IsMark(log[p]) -> 0
                                   [] OTHER -> IF Found(p) = {} THEN code ELSE Max(Found(p))]]
    /\ offered' = [offered EXCEPT ![r] = OfferedUntil(Min({@, kept}), taken)]

\* The merged log gets the mark after the longest prefix that a voter has.
\* Code: replication.views.merge:longest_prefix
MarkAfter(merged, Q) ==
    Max({Len(CommitBase(Q))} \cup {p \in 0..Len(merged) : \E m \in Latest(Q) : UpTo(merged, p) \preceq m.log})

Marked(merged, Q, v) == LET p == MarkAfter(merged, Q) IN UpTo(merged, p) \o <<v>> \o After(merged, p)

\* An uncommitted mark may be dropped with its view, so it does not count yet.
\* Code: replication.views.view_log:ViewLog.take_effects
HasMark(n, s) == s.view = n.lastNormalView /\ s.view \in Entries(s.log) /\ n.committed >= Len(s.log)

\* The leader takes the effects of the latest votes.
\* Code: replication.views.view_change:ViewChange._awaits_effects_of
StartWithEffects(v, others, known) ==
    LET r == Leader(v)
        Q == others \cup {VoteOf(r, v, known)}
        needsMark == r \in restarted \/ \E e \in ExtrasOf(others) : e.needsMark IN
    \E rest \in {log \in Log : Entries(log) \subseteq UNION {Entries(m.log) : m \in Q} \ Entries(Kept(Q))} :
        LET merged == Kept(Q) \o rest
            log == IF needsMark THEN Marked(merged, Q, v) ELSE merged IN
        /\ Assert(Kept(Q) \preceq log, "the mark displaces an entry that may have completed")
        /\ Start(v, others, known, log)
        /\ Take(r, OfferFor(ExtrasOf(others \cap Latest(Q))))
        /\ extras' = extras \cup {Extra([start |-> v], StartViewOffer(r, s), FALSE) : s \in starts' \ starts}

VoteWithEffects(r, v, known) ==
    /\ ~HasCommits => r # Leader(v) /\ Cardinality(VotesFor(v)) < F
    /\ Vote(r, v, known)
    /\ extras' = extras \cup {Extra(m, VoteOffer(r), r \in restarted) : m \in votes' \ votes}
    /\ UNCHANGED <<effects, offered>>

\* A StartView lacks the committed entries, so the replica has fetched those.
\* Code: replication.views.view_log:ViewLog.awaits
EnterWithEffects(r, s) ==
    /\ UpTo(s.log, s.commitBase) \preceq node[r].log
    /\ Enter(r, s) /\ Take(r, OfferFor(ExtrasOf({[start |-> s.view]})))
    /\ UNCHANGED extras

\* A Prepare has no effects: its receiver has entered the view. The last view
\* begins only after an edit, since Bounded has all that happens without one.
Step ==
    \/ \E r \in Replica : Serves(r) /\ Serve(r) /\ Take(r, {}) /\ UNCHANGED extras
    \/ /\ HasCommits /\ UNCHANGED extras
       /\ \E r \in Replica : \E o \in Replica \ {r} : \E log \in Prefixes(UpTo(node[o].log, node[o].committed)) :
             Learn(r, log) /\ Take(r, EntriesOffer(o))
    \/ \E v \in 1..MaxView - (IF code = 0 THEN 1 ELSE 0) : LET known == Blank.incarnations IN
          \/ \E r \in Replica : VoteWithEffects(r, v, known)
          \/ /\ MayVote(Leader(v), v, known)
             /\ \E others \in {Q \in SUBSET VotesFor(v) : Cardinality(Q) = F} : StartWithEffects(v, others, known)
    \/ \E s \in starts, r \in Replica : EnterWithEffects(r, s)

\* Each completed log with its effect, at the replicas that have entered the
\* view in which it has completed, or a later one.
Shown == UNION {UNION {{<<log, effects[r][Len(log)]>> :
                           r \in {o \in Replica : node[o].lastNormalView >= v /\ log \preceq node[o].log}} :
                       log \in CompletedIn(v)} : v \in View}

\* No replica goes on in the view that it was in.
\* Code: replication.views.view_change:ViewChange.resume
ViewAfterCrash(n) == IF IsNormal(n) THEN n.view + 1 ELSE n.view

\* Code: replication.views.view_log:ViewLog.note_restart
Edit ==
    /\ code < MaxCode /\ \A r \in Replica : ViewAfterCrash(node[r]) <= MaxView
    /\ code' = code + 1 /\ restarted' = Replica /\ answers' = answers \cup Shown
    /\ node' = [r \in Replica |-> [node[r] EXCEPT !.view = ViewAfterCrash(node[r])]]
    /\ offered' = [r \in Replica |-> Len(node[r].log)]
    /\ votes' = {} /\ starts' = {} /\ extras' = {}
    /\ UNCHANGED <<disk, held, acked, early, final, query, effects>>

EffectsNext ==
    \/ /\ Step /\ UNCHANGED <<code, answers>>
       /\ restarted' = {r \in restarted : ~\E s \in starts' : HasMark(node'[r], s)}
    \/ Edit

\* An answered call has one effect, at all replicas and with every later code.
NoAnsweredCallChanges == LET all == answers \cup Shown IN \A a, b \in all : a[1] = b[1] => a[2] = b[2]

-----------------------------------------------------------------------------
(* Weakened rules. Each replaces one definition, and TLC must refute it.   *)

NoOffer(r) == {}
NoStartViewOffer(r, s) == {}
OnlyOwnEffects(kept, taken) == kept
Unmarked(merged, Q, v) == merged
AtTheEnd(merged, Q) == Len(merged)
SameView(n) == n.view
=============================================================================
