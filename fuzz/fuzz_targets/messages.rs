//! Decoding any message from arbitrary bytes does not panic.
#![no_main]

use bytes::Bytes;
use dynkv_proto::*;
use libfuzzer_sys::fuzz_target;

macro_rules! decoders {
    ($($message:ident)*) => {
        &[$(decode::<$message>),*]
    };
}

/// A decoder for each kind of message.
const DECODERS: &[fn(&[u8])] = decoders!(
    Admit AdmitReply CopyRecords CopyRecordsReply Create CreateReply CreateSnapshot
    CreateSnapshotReply Diff DiffReply DrainHints DrainHintsReply Failure FoundingAccept
    FoundingAcceptReply FoundingPrepare FoundingPrepareReply FoundingTell FoundingTellReply Freeze
    FreezeReply GcDecide GcDecideReply GcDrop GcDropReply GcMarks GcMarksReply GcPrepare
    GcPrepareReply Get GetReply Gossip GossipReply Hints HintsReply InspectKey InspectKeyReply
    ChangeMap Clock ClockReply FullGetReply GcClock GcClockReply GcDropBefore PutWith
    FullInspectKeyReply ListAll Restore
    FullPutWith FullTouch FullReplicaPut ReplacingPut FindRepetition FindRepetitionReply
    ListMany ListManyReply ReplicaListMany ReplicaListManyReply
    Health HealthReply Progress ProgressReply
    WatchPoll WatchPollReply WatchStart WatchStartReply
    LimitTransfers LimitTransfersReply List ListBuckets ListBucketsReply ListReply Metrics
    MetricsReply Propose ProposeReply Put PutLookup PutLookupReply PutReply ReconfigAccept
    ReconfigAcceptReply ReconfigExchange ReconfigExchangeReply ReconfigJoin ReconfigJoinReply
    ReconfigPrepare ReconfigPrepareReply ReconfigReady ReconfigReadyReply Repair RepairReply
    RepairStatus RepairStatusReply ReplicaGet ReplicaGetReply ReplicaList ReplicaListReply
    BucketSizes BucketSizesReply
    Redundancy RedundancyReply DiskUse DiskUseReply Holding HoldingReply Expiring ExpiringReply
    Compact CompactReply
    TrackEmptying TrackEmptyingReply
    Refill GcOffer GcOfferReply Enrol EnrolReply RollCall RollCallReply KeeperList KeeperListReply
    GcAskKeeper GcAskKeeperReply
    BucketLoad BucketLoadReply KeyLoad KeyLoadReply InspectPartition InspectPartitionReply
    TakeSnapshot StoresAside StoresAsideReply BeginFetch BeginFetchReply FetchPiece FetchPieceReply
    EndFetch NoteBackup NotedReply DeleteSnapshot DeleteSnapshotReply
    GcAskBatch GcAskBatchReply GcDecideBatch GcDropBatch GcPrepareBatch GcVotesReply
    ReplicaPut ReplicaPutReply SetBackgroundShare SetBackgroundShareReply Snapshots SnapshotsReply
    States StatesReply Status StatusReply StopRepair StopRepairReply StopVerify StopVerifyReply
    Transfers TransfersReply TreeCompare TreeCompareReply TreeRoots TreeRootsReply Trees TreesReply
    Verify VerifyReply VerifyStatus VerifyStatusReply View ViewReply
    FullPutLookupReply Promise PromiseReply PromisedPut
    EditMap EditMapReply FullClockReply Scoped Touch
);

fn decode<M: Message>(header: &[u8]) {
    let header = Bytes::copy_from_slice(header);
    let _ = Frame { kind: M::KIND, header, body: Bytes::new() }.message::<M>();
}

// The first byte selects the message.
fuzz_target!(|data: &[u8]| {
    if let Some((first, header)) = data.split_first() {
        DECODERS[usize::from(*first) % DECODERS.len()](header);
    }
    let _ = MapRead::decode(data);
    let _ = Replaced::decode(data);
    let _ = CursorToken::decode(data);
    let mut body = Bytes::copy_from_slice(data);
    while let Ok(Some(_)) = take_copied(&mut body) {}
});
