"""The bounds within which TLC searches the specification, and the weakened rules that it must refute."""

from dataclasses import dataclass, replace
from typing import ClassVar


@dataclass(frozen=True)
class World:
    """The constants of Bounded.tla."""

    module: ClassVar[str] = "Bounded"

    replicas: int
    requests: int
    views: int = 2
    """At most three, each with another leader."""
    serving: int = 1
    """How many of the views have normal operation: all, or all but the last."""
    commits: bool = False
    crash: bool = False
    """Whether one replica may lose its whole state."""
    disk: bool = False
    """Whether replicas have disks, from which they may restart any number of times."""
    fence: bool = False
    """Whether a leader with a disk may store the fence, and then send Prepares before their sync."""
    read: bool = False
    partitioned: bool = False
    adaptive: bool = True
    override: str = ""

    def configuration(self) -> str:
        """The text of TLC's configuration file."""
        return f"""
            INIT Init NEXT BoundedNext SYMMETRY Symmetry CHECK_DEADLOCK FALSE
            INVARIANTS Agreement Durability AtMostOnce LinearizableReads
            {"VIEW Relevant" if self.adaptive and not (self.commits or self.crash or self.disk) else ""}
            {self._bounds()}
        """

    def _bounds(self) -> str:
        """The part that both modules share. It ends within the constants."""
        flags = {
            "HasCommits": self.commits,
            "HasRead": self.read,
            "IsAdaptive": self.adaptive,
            "HasDisk": self.disk,
            "HasFence": self.fence,
        }
        return f"""
            {"INVARIANT DurableCommits" if self.disk else ""}
            {"CONSTRAINT Partitioned" if self.partitioned else ""}
            CONSTANTS
                Replica = {{{", ".join(f"r{index}" for index in range(self.replicas))}}}
                Request = {{{", ".join("abcdef"[: self.requests])}}}
                Leader <- LeaderOf L0 = r0 L1 = r1 L2 = r2
                MaxView = {self.views - 1} LastServing = {self.serving - 1} MaxIncarnation = {int(self.crash)}
                {" ".join(f"{name} = {str(value).upper()}" for name, value in flags.items())}
                {self.override}
        """


@dataclass(frozen=True)
class SettledWorld(World):
    """The constants of Settled.tla. The first request sets the query's key to 1."""

    module: ClassVar[str] = "Settled"

    commits: bool = True
    read: bool = True
    resets: bool = False
    """Whether the second request sets that key back to 0. Any other request writes another key."""
    compares_logs: bool = False
    """Whether a quorum of equal logs completes the query too, also with replies that left before their sync."""

    def configuration(self) -> str:
        return f"""
            INIT Init NEXT SettledNext SYMMETRY ReplicaSymmetry CHECK_DEADLOCK FALSE
            INVARIANTS LinearizableValues
            {self._bounds()}
                Up = {{a}} Down = {{{"b" if self.resets else ""}}} ComparesLogs = {str(self.compares_logs).upper()}
                HasUnsynced <- AnyUnsynced Update <- SettledUpdate Become <- LazyBecome SendQuery <- SettledSend
        """


@dataclass(frozen=True)
class DoubtWorld(World):
    """The constants of Doubt.tla."""

    module: ClassVar[str] = "Doubt"

    disk: bool = True
    all_restart: bool = True
    """Whether replicas also restart with intact disks."""

    def configuration(self) -> str:
        return f"""
            INIT DoubtInit NEXT DoubtNext SYMMETRY Symmetry CHECK_DEADLOCK FALSE
            INVARIANTS Agreement Durability AtMostOnce
            {self._bounds()}
                AllRestart = {str(self.all_restart).upper()}
        """


@dataclass(frozen=True)
class EffectsWorld(World):
    """The constants of Effects.tla."""

    module: ClassVar[str] = "Effects"

    serving: int = 2
    edits: int = 1

    def configuration(self) -> str:
        return f"""
            INIT EffectsInit NEXT EffectsNext SYMMETRY Symmetry CHECK_DEADLOCK FALSE
            INVARIANTS NoAnsweredCallChanges
            {self._bounds()}
                MaxCode = {self.edits}
        """


@dataclass(frozen=True)
class SwitchWorld(World):
    """The constants of Switch.tla."""

    module: ClassVar[str] = "Switch"

    converts: bool = False
    flaw: bool = False
    consent: bool = False

    def configuration(self) -> str:
        return f"""
            INIT SwitchInit NEXT SwitchNext SYMMETRY Symmetry CHECK_DEADLOCK FALSE
            INVARIANTS Agreement Durability OneCode OneConversion NoFailedConversion
            {self._bounds()}
                Converts = {str(self.converts).upper()} HasFlaw = {str(self.flaw).upper()} HasConsent = {str(self.consent).upper()}
        """


WORLDS = {
    "three": World(3, 2, commits=True),
    "five": World(5, 2),
    "three-views": World(3, 2, views=3, serving=2),
    "recovery": World(3, 1, views=3, serving=2, crash=True),
    "read": World(3, 1, serving=2, commits=True, read=True),
    "read-five": World(5, 1, read=True),
    "read-two-writes": World(3, 2, read=True),
    "read-recovery": World(3, 1, serving=2, crash=True, read=True),
    "partition": World(5, 2, serving=2, commits=True, partitioned=True),
    "disk": World(3, 1, commits=True, read=True, disk=True),
    "fence": World(3, 2, disk=True, fence=True),
    "fence-commits": World(3, 1, commits=True, disk=True, fence=True),
    "fence-read": World(3, 1, serving=2, read=True, disk=True, fence=True),
    "fence-recovery": World(3, 1, views=3, serving=2, crash=True, disk=True, fence=True),
    "speculative-three": World(3, 2, commits=True, adaptive=False),
    "speculative-five": World(5, 2, adaptive=False),
    "speculative-recovery": World(3, 1, views=3, serving=2, crash=True, adaptive=False),
    "speculative-read": World(3, 1, serving=2, commits=True, read=True, adaptive=False),
    "settled": SettledWorld(3, 2, views=1, resets=True),
    "settled-five": SettledWorld(5, 1, views=1),
    "settled-two-views": SettledWorld(3, 1, serving=2),
    "settled-partition": SettledWorld(3, 2, serving=2, partitioned=True, resets=True),
    "settled-other-key": SettledWorld(3, 2, views=1),
    "settled-disk": SettledWorld(3, 1, views=1, disk=True, compares_logs=True),
    "settled-fence": SettledWorld(3, 1, disk=True, fence=True),
    "doubt": DoubtWorld(3, 2),
    "doubt-commits": DoubtWorld(3, 1, commits=True),
    "doubt-three-views": DoubtWorld(3, 1, views=3, serving=2, all_restart=False),
    "speculative-doubt": DoubtWorld(3, 2, adaptive=False),
    "edit": EffectsWorld(3, 2),
    "edit-commits": EffectsWorld(3, 1, commits=True),
    "edit-twice": EffectsWorld(3, 1, views=3, serving=3, edits=2),
    "speculative-edit": EffectsWorld(3, 2, adaptive=False),
    "switch": SwitchWorld(3, 2),
    "switch-commits": SwitchWorld(3, 1, serving=2, commits=True),
    "conversion": SwitchWorld(3, 0, views=3, serving=2, commits=True, converts=True),
    "correction": SwitchWorld(3, 1, serving=2, commits=True, converts=True, consent=True),
    "flawed-upgrade": SwitchWorld(3, 1, converts=True, flaw=True),
}

WEAKENED = {
    name: replace(WORLDS[world], override=override)
    for name, world, override in (
        ("small-superquorum", "five", "Superquorum <- SmallSuperquorum"),
        ("fast-without-leader", "five", "IsFast <- FastWithoutLeader"),
        ("small-slow-quorum", "three", "IsSlow <- MinoritySuffices"),
        ("small-commit-quorum", "three", "IsCommit <- MinoritySuffices"),
        ("read-of-unmatched-majority", "read", "IsRead <- UnmatchedRead"),
        ("read-of-matched-minority", "read", "IsRead <- MinorityRead"),
        ("read-of-too-few-followers", "read-five", "IsRead <- MinorityOfFollowers"),
        ("fast-read-without-leader", "read-five", "IsRead <- FastReadWithoutLeader"),
        ("read-matched-too-early", "read", "QueryReply <- AlwaysMatched"),
        ("prepare-truncates", "three", "Adopted <- Truncated"),
        ("prepare-unchecked", "partition", "Continues <- Unchecked"),
        ("small-support", "five", "MergeSupport <- SmallSupport"),
        ("large-support", "three", "MergeSupport <- LargeSupport"),
        ("merge-without-matched", "three", "Kept <- OnlySupported"),
        ("merge-without-support", "three", "Kept <- MatchedPrefix"),
        ("support-beats-matched", "five", "Kept <- LongerOfBoth"),
        ("merge-of-all-views", "three-views", "Latest <- AllVotes"),
        ("recovers-in-any-view", "recovery", "Admits <- Unchecked"),
        ("admitted-by-one-voter", "recovery", "Admitted <- KnownToAny"),
        ("vote-outlives-state", "recovery", "IsCurrent <- Unchecked"),
        ("reply-before-sync", "disk", "MayReply <- RepliesAtOnce"),
        ("matched-not-stored", "disk", "Stored <- WithoutMatched"),
        ("no-fence", "fence", "IsFenced <- Unchecked"),
        ("fenced-leader-replies-early", "fence", "MayReply <- LeaderRepliesEarly"),
        ("input-during-sync", "fence-commits", "TakesInput <- Unchecked"),
        ("speculative-small-superquorum", "speculative-three", "Superquorum <- SmallSuperquorum"),
        ("speculative-merge-without-minimum", "speculative-recovery", "Kept <- OnlySupported"),
        ("always-settled", "settled", "IsSettled <- AlwaysSettled"),
        ("settled-if-unchanged", "settled", "IsSettled <- SettledIfUnchanged"),
        ("settled-if-matched", "settled-disk", "IsSettled <- SettledIfMatched"),
        ("equal-results-suffice", "settled", "IsSettledRead <- EqualResults"),
        ("one-settled-reply", "settled", "IsSettledRead <- OneSettled"),
        ("unsettled-leader-counts", "settled", "IsSettledRead <- SettledFollowersAndLeader"),
        ("settled-leader-alone", "settled-two-views", "IsSettledRead <- LeaderAlone"),
        ("settled-in-any-views", "settled-partition", "IsOfOneView <- Unchecked"),
        ("settled-input-during-sync", "settled-fence", "TakesInput <- Unchecked"),
        ("doubted-vote-in-a-majority", "doubt", "VotesNeeded <- AnyMajority"),
        ("restart-in-the-old-view", "doubt", "ResumedView <- OldView"),
        ("restart-asks-f-peers", "doubt-three-views", "PeersAsked <- F"),
        ("vote-unknown-to-peers", "doubt-three-views", "IsKnownToPeers <- Unchecked"),
        ("doubt-ended-by-f-peers", "doubt-three-views", "EnteredNeeded <- F"),
        ("doubt-ended-by-an-old-view", "doubt", "EnteredPeers <- AllPeers"),
        ("vote-without-effects", "edit", "VoteOffer <- NoOffer"),
        ("start-view-without-effects", "edit", "StartViewOffer <- NoStartViewOffer"),
        ("entries-without-effects", "edit-commits", "EntriesOffer <- NoOffer"),
        ("applied-effects-not-offered", "edit", "OfferedUntil <- OnlyOwnEffects"),
        ("no-mark", "edit-commits", "Marked <- Unmarked"),
        ("mark-at-the-end", "edit", "MarkAfter <- AtTheEnd"),
        ("edit-in-the-old-view", "edit", "ViewAfterCrash <- SameView"),
        ("applier-executes", "switch-commits", "MayExecute <- Unchecked"),
        ("applier-executes-the-merge", "switch", "Cut <- Uncut"),
        ("applier-drops-the-merge", "switch", "Cut <- CutAtCommitBase"),
        ("trial-before-the-merge", "flawed-upgrade", "Tried <- OwnLog"),
        ("any-code-converts", "conversion", "MayConvert <- Unchecked"),
        ("conversion-dropped-by-f-voters", "conversion", "LackingNeeded <- F"),
        ("calls-follow-a-correction", "correction", "Fits <- Unchecked"),
    )
}
"""Each is a safe world with one rule replaced, so only that rule can cause the violation."""
