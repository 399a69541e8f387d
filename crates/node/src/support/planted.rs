//! Bugs that can be planted, to test that the simulator catches them (`dynkv-sim --planted`).
//!
//! Only builds with debug assertions contain them, such as those of `cargo test`. The compiler
//! removes them from release builds. This is no Cargo feature, because a feature that one package
//! of the workspace requests is compiled into the `dyn` binary as well.

use std::cell::Cell;

/// Whether this build can plant bugs.
pub const IS_POSSIBLE: bool = cfg!(debug_assertions);

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Plants `bug` in all nodes that run on this thread; `None` removes it. Has no effect in a build
/// that cannot plant bugs.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// The planted bug.
pub(crate) fn bug() -> Option<Bug> {
    IS_POSSIBLE.then(|| PLANTED.get()).flatten()
}

/// Whether `bug` is planted.
pub(crate) fn is(bug: Bug) -> bool {
    IS_POSSIBLE && PLANTED.get() == Some(bug)
}

impl Bug {
    /// Whether the bug shows only in runs that remove tombstones before all faults have ended.
    pub fn is_of_gc(self) -> bool {
        self >= Bug::TombstoneByTime
    }
}

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A bug, named after the broken rule.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug {
            $($(#[$doc])* $name,)*
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Bug] = &[$(Bug::$name,)*];
        }
    };
}

bugs! {
    /// A node reuses a record's actor that an earlier run had chosen.
    ActorReusedAfterRestart,
    /// The incarnation is not renewed after a failed write.
    DotReusedAfterFailedWrite,
    /// A put returns the coordinator's context in place of the writer's.
    ContextOfCoordinator,
    /// A timestamp is later than that of the local record, but not than that of the writer's
    /// context.
    TimeIgnoresContext,
    /// A retry whose version exists already is answered without a quorum.
    RetryWithoutQuorum,
    /// A retry does not ask the other home replicas.
    RetryWithoutLookup,
    /// No answer warns of a possible duplicate.
    DuplicatesUnreported,
    /// A replica with an empty disk counts as proof that a key does not exist.
    EmptyDiskProvesAbsence,
    /// A fallback stands in for a home replica that is merely slow.
    FallbackForSlowReplica,
    /// If a partition moves away from a replica during a read, its answer still counts.
    LateReadCounts,
    /// A map never counts as busy, so it fills up with ids while a member is down.
    MapKeepsEveryId,
    /// A store carries out a change that its coordinator has taken back.
    WithdrawnChangeWritten,
    /// A read is answered with one replica fewer than asked for.
    ReadOneFewer,
    /// The coordinator's own durable acknowledgement comes from memory.
    OwnAckFromMemory,
    /// A node writes all its records and hints under one actor.
    HintSharesActor,
    /// A hint is removed when it is sent.
    HintRemovedBeforeAck,
    /// A hint is removed although it changed after it was sent.
    HintRemovedThoughChanged,
    /// A hint is removed when its target has it in memory.
    HintRemovedOnMemoryAck,
    /// A hint and the copy on its target count as two acknowledgements.
    SlotCountsTwice,
    /// Two hints on one node count as two acknowledgements.
    NodeCountsTwice,
    /// A sealed replica still accepts writes.
    NoSealOnWrites,
    /// A sealed replica still answers reads.
    NoSealOnReads,
    /// A reconfiguration proceeds with one seal fewer than necessary.
    SealsOneFewer,
    /// A reconfiguration proceeds with seals that stop writes, but not reads.
    SealsForWritesOnly,
    /// A reconfiguration proceeds with seals that stop reads, but not writes.
    SealsForReadsOnly,
    /// A proposer ignores a configuration that was already accepted.
    AcceptedIgnored,
    /// The acceptance of one replica decides a configuration.
    DecidedAfterOne,
    /// A new replica joins a configuration without reading the sealed replicas.
    JoinedWithoutReading,
    /// When a configuration shrinks, the remaining replicas do not read the sealed ones.
    ShrinkWithoutSync,
    /// A replica drops a partition before it has handed it over.
    DroppedWithoutPush,
    /// A node drops a partition although it may become its replica.
    DroppedThoughJoining,
    /// A coordinator counts replies from other epochs.
    EpochUnchecked,
    /// A hint is dropped when its target is no longer a home replica.
    HintOfDepartedDropped,
    /// Such a hint is delivered to only one of the new home replicas.
    HintToOneSuccessor,
    /// A proposer uses the next configuration before it is decided.
    AdoptedBeforeDecided,
    /// Promises and acceptances are not written to disk.
    SealForgotten,
    /// A sealed replica serves again after a while.
    SealTimesOut,
    /// A put that restarts in a new configuration keeps the acknowledgements of the old one.
    AcknowledgementsKept,
    /// A new replica reads an unsealed replica, if there is one, instead of the sealed ones.
    ReadFromUnsealed,
    /// An incomplete transfer is taken for complete.
    TransferTakenForDone,
    /// A leaving node reports at once that it has left.
    LeftAtOnce,
    /// A new disk is admitted before its node could have noticed another process with the same id.
    DiskNamedUnheard,
    /// A comparison skips the last of the sixteen subtrees below each root.
    ComparisonSkipsSubtree,
    /// A record that fails its checksum is reported as absent.
    DamagedReadsAsAbsent,
    /// A damaged record is healed without the copy of a replica whose disk fails.
    FailingDiskCountsAsDamaged,
    /// An attempt to found a cluster continues without a node that does not answer.
    FoundingWithoutSilent,
    /// A node promises to take part in a founding although its seeds do not answer.
    FoundingPromisedWithoutSeeds,
    /// An attempt does not ask the seeds of its participants.
    FoundingSeedsNotAsked,
    /// A node forgets at a restart which founding it has accepted.
    FoundingAcceptedForgotten,
    /// Nodes of different foundings exchange messages.
    FoundingsMixed,
    /// A partition that has lost most disks gets new replicas without an operator.
    PartitionGivenUpUnasked,
    /// A store that returns after its node has used another one is set aside.
    ReturnedDiskSetAside,
    /// New replicas do not read the stores that have returned.
    ReturnedDiskNotRead,
    /// New disks alone acknowledge a write to a partition that waits for the former ones.
    NewDisksAloneAcknowledge,
    /// A hint is removed when a new disk has it that is no replica yet.
    HintLeftToNewDisk,
    /// A restored cluster accepts a disk from before the restore.
    GenerationsMixed,
    /// A node with a new disk is ready although hints wait.
    RefilledDespiteHints,
    /// A node with a new disk is ready before the others have sent each other what they lack.
    RefilledWithoutSpreading,
    /// A refill does not wait for members that it cannot reach.
    RefillSkipsAbsent,
    /// Garbage is collected while a missing disk is still a replica.
    GcWithoutMissingDisk,
    /// A node stamps and hides expiring values by its own clock.
    TimeOfOwnClock,
    /// A node that has heard no other clock trusts its own.
    TimeWithoutPeers,
    /// A node that reaches itself through a seed gives its clock a second vote.
    OwnClockIsSampled,
    /// Each node of a machine gives its clock a vote.
    ClockOfEachNode,
    /// A change of a map covers the dead elements of all fields.
    ChangeCoversOtherFields,
    /// A get shows expired values.
    ExpiredShown,
    /// Any home replica coordinates a conditional write.
    ConditionAtAnyReplica,
    /// A condition is checked against the coordinator's copy alone.
    ConditionWithoutRead,
    /// A retry is refused as not done although an earlier attempt may have been applied.
    ConditionAlwaysCertain,
    /// A node that has refused the retry of a conditional write still accepts an earlier attempt.
    ConditionOfLateAttempt,
    /// The retry of a conditional write does not ask the nodes to which it was forwarded.
    ConditionForgetsFormerLeader,
    /// A node forwards the first attempt of a conditional write after its retry has asked.
    ForwardedAfterRetry,
    /// Conditional writes go to the first home replica although its disk is nearly full.
    FullLeaderKept,
    /// A replica acknowledges a conditional write after it has promised a higher ballot.
    PromiseBroken,
    /// A replica whose state the leader has not merged acknowledges a conditional write unchecked.
    UnreadReplicaAcknowledges,
    /// A leader needs no promise but its own.
    PromiseOfLeaderAlone,
    /// A retry succeeds because its version exists, although another write has won against it.
    RetryWinsBesideRival,
    /// A conditional write gets its timestamp when it is written, not from its ballot.
    TimeAfterBallot,
    /// The elements of a map get dots of the coordinator.
    ElementsOfCoordinator,
    /// A touch writes the versions again, under new dots.
    TouchWritesVersions,
    /// A get shows all versions of a key until the last one has expired.
    OneExpiryForKey,
    /// Of two copies of a version, a replica keeps the expiry that arrives last.
    LastExpiryWins,
    /// A node frees the bytes of expired values only while all members are up.
    ExpiredBytesWaitForAll,
    /// A node frees the values that have expired by its own clock.
    FreedByOwnClock,
    /// A node frees the values that have expired by the clocks that it has heard, however few.
    FreedByHeardClocks,
    /// A hollow version takes the later expiry of a touched copy, but not its bytes.
    HollowBeatsTouch,
    /// A touch prolongs a hollow version.
    HollowIsTouched,
    /// A write drops expired versions without reading other replicas.
    ChangeWithoutRead,
    /// A write with strict quorums drops expired versions although its read has failed.
    StrictChangeAfterFailedRead,
    /// A write drops expired versions although it has not merged a majority.
    ExpiredDroppedUnread,
    /// New elements of a map get the lifetime of their change, although the others live longer.
    MapExpiresInPieces,
    /// A coordinator carries out an attempt after its deadline.
    DeadlineIgnored,
    /// A first attempt that arrives late asks no other replica about its id.
    RepetitionNotSought,
    /// An attempt counts as early by this node's clocks, although it meets a later write.
    StoppedClockTrusted,
    /// A ballot takes its time from the leader's own clock.
    BallotOfOwnClock,
    /// A removal leaves a tally whole if it has grown since the read.
    RemovalDoesNotTrim,
    /// A reset adds the negative of what it has read.
    ResetAddsNegative,
    /// A reset removes all units that its coordinator has.
    ResetTakesCoordinatorsTotal,
    /// A tally counts in both directions.
    TallyForBothSigns,
    /// A node continues the tallies of an earlier run.
    TallyOutlivesRestart,
    /// The tallies of earlier runs stay for ever.
    TalliesNeverJoined,
    /// The first unit of a tally has the counter 1.
    TalliesCountFromOne,
    /// A node replaces the tallies of other actors by their sum.
    TalliesOfOthersAddedUp,
    /// A node forwards a write to the next home replica if the first one is silent.
    ForwardedAgainAfterSilence,
    /// The log of a watched bucket has the same id after a restart.
    WatchLogIdReused,
    /// A node answers the polls of a watch for partitions that it has given up.
    WatchOfFormerReplica,
    /// A node that is cut off from the others does not tell its watches.
    WatchOfIsolatedNode,
    /// The listing of a watch, like any other, reads only one replica.
    SyncedFromOneCopy,
    /// Only one replica of each partition reports changes to a watch, also if it misses writes.
    WatchStaysAtSickNode,
    /// A node does not log the keys whose values expire.
    ExpiryNotLogged,
    /// A node uses the logs of watches that an earlier run than the last one has saved.
    WatchLogOfEarlierRun,
    /// A proposer seals a majority of all replicas, and not of each region.
    SealsIgnoreRegions,
    /// The replicas that stay copy only if the total falls, and not if one region shrinks.
    RegionShrinksWithoutSync,
    /// `local` means the region of the coordinator.
    RegionOfCoordinator,
    /// A majority follows from the n of the history.
    MajorityOfHistory,
    /// The numbers of a request are capped at the n of the history.
    CappedAtHistory,
    /// A plan may raise n although a bucket stops being strict.
    StrictnessEndsSilently,
    /// A node that has departed belongs to no region's quorum.
    RegionForgotten,
    /// A conditional write with `majority` ignores the `local` quorum of its bucket.
    ConditionIgnoresRegion,
    /// A `remote` write needs no replica in another region.
    RemoteStaysLocal,
    /// With one replica in each of two regions, a restarted disk needs no confirmation.
    PairUnconfirmed,
    /// A seal ends only with a majority in each region, even if the replicas stay the same.
    SealWaitsForEachRegion,
    /// A returned store is not read if its region has lost its majority, but the partition has not.
    ReturnedNearDiskNotRead,
    /// A node exchanges gossip and data with removed nodes.
    RemovedNodesAccepted,
    /// A node takes the removals of a removed side from any sender.
    SplitSidesMerged,
    /// A node takes single removals from gossip.
    RemovalsInPieces,
    /// The replicas of a removed region stay until their successors have copied the partition.
    DeadRegionOutlastsCopies,
    // The bugs from here on concern garbage collection: see `Bug::is_of_gc`.
    /// A tombstone is removed after its grace period without asking other nodes.
    TombstoneByTime,
    /// Only the home replicas are asked for agreement.
    GcHomesOnly,
    /// Only the issuer and one other home replica are asked.
    GcSomeHomes,
    /// Unreachable members are not asked.
    GcReachableOnly,
    /// A record is removed without a check that it is still the one agreed on.
    GcUnchecked,
    /// A member answers yes before its agreement is on disk.
    GcBeforeDurable,
    /// A state that was refused because its marks were too low is sent again with newer marks,
    /// without being read again.
    GcRestamps,
    /// The states of a bulk copy are merged with the marks of the receiver.
    GcCopyUnmarked,
    /// The hints of a member are not checked.
    GcIgnoresHints,
    /// A member agrees to a round without seeing its keys, although it keeps hints.
    GcKeylessDespiteHints,
    /// A member answers an issuer with another view.
    GcAnyView,
    /// Records are removed right after the agreement, without a recorded decision.
    GcTwoPhases,
    /// One member alone admits a new disk.
    AdmittedByOne,
    /// A disk that was restored from a snapshot is admitted like an empty one.
    RestoredTakenForEmpty,
    /// A node reuses a record's actor after its context entry was removed.
    CompactionKeepsActor,
    /// A tree is not updated when a record is removed.
    TreeNotTold,
    /// The cutoff of a round comes from the clock of its issuer.
    CutoffOfOneClock,
    /// A change of a map is applied although its id is below the floor.
    ChangeBelowFloor,
    /// A round forgets the ids of changes that are younger than its cutoff.
    YoungChangesForgotten,
    /// A delete is collected while a concurrent value with a lifetime lives.
    ConcurrentDeleteForgotten,
    /// After a key was collected, its lives are numbered from 0 again.
    LifeBelowFloor,
    /// A put is accepted although the delete of what it has read was collected.
    EditOutlivesCollectedDelete,
    /// A node uses an empty tally again after a round has forgotten it.
    TallyOutlivesRound,
    /// A leader asks no replica for a promise that comes after a dead one.
    DeadReplicaHidesOthers,
    /// A fallback decides a write by its hints alone, which it may have delivered since its read.
    ReadLeavesWithHint,
    /// A change leaves the old record in the cache.
    CacheKeepsReplaced,
    /// The cache takes and serves records that fail their checksums.
    CacheSkipsChecksums,
    /// The read before a write takes the cached record, although the disk may have lost it.
    WriteReadsCache,
    /// A round asks the nodes that the ring names now, and ignores the lists.
    KeepersOfRingOnly,
    /// One replica is enough to enrol a keeper.
    EnrolledByOne,
    /// A new keeper does not take over the latest marks.
    KeeperWithoutMarks,
    /// A node that is no keeper stores states and compares marks.
    StrangerComparesMarks,
    /// A keeper resigns although it has hints.
    ResignsWithHints,
    /// A keeper that cannot be reached is struck off.
    SilentKeeperStruckOff,
    /// A new replica does not take over the lists of keepers.
    ListsStayBehind,
    /// The lists of a minority of the replicas count as complete.
    ListsOfMinority,
    /// A restored disk enrols like an empty one.
    RestoredEnrolsAsEmpty,
    /// A refill asks only the keepers that the ring names now.
    RefillIgnoresLists,
    /// The answer of a sealed replica counts for an enrolment.
    SealedReplicaEnrols,
    /// A keeper takes part in a round of any epoch.
    RoundIgnoresEpochs,
    /// A replica checks its list only in the first step of a round.
    ListCheckedOnce,
    /// A node is struck off although it has enrolled since its denial.
    StruckOffAfterAnyDenial,
    /// A node denies being a keeper while it enrols.
    DeniesDuringEnrolment,
    /// A replica decides a round although a node has enrolled since its agreement.
    EnrolmentLeavesRound,
    /// A replica does not take over the promise of a node that it strikes off.
    FormerPromiseForgotten,
    /// A disk that is being refilled answers a roll call.
    NewDiskDenies,
    /// A disk that is being refilled takes part in a round.
    NewDiskAgrees,
}
