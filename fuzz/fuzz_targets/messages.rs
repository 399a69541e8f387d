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
    Admit AdmitReply BeginFetch BeginFetchReply BucketLoad BucketLoadReply BucketSizes
    BucketSizesReply Clock ClockReply Compact CompactReply CopyRecords CopyRecordsReply Create
    CreateReply CreateSnapshot CreateSnapshotReply DeleteSnapshot DeleteSnapshotReply Diff DiffReply
    DiskUse DiskUseReply DrainHints DrainHintsReply EditMap EditMapReply EndFetch EndTurn
    EndTurnReply Enrol EnrolReply Expiring ExpiringReply Failure FetchPiece FetchPieceReply
    FindRepetition FindRepetitionReply FoundingAccept FoundingAcceptReply FoundingPrepare
    FoundingPrepareReply FoundingTell FoundingTellReply Freeze FreezeReply GcAskBatch
    GcAskBatchReply GcAskKeeper GcAskKeeperReply GcDecideBatch GcDropBatch GcDropReply GcOffer
    GcOfferReply GcPrepareBatch GcVotesReply Get GetReply Gossip GossipReply Health HealthReply
    Hints HintsReply Holding HoldingReply InspectKey InspectKeyReply InspectPartition
    InspectPartitionReply KeeperList KeeperListReply KeyLoad KeyLoadReply LimitTransfers
    LimitTransfersReply List ListAll ListBuckets ListBucketsReply ListMany ListManyReply ListReply
    Metrics MetricsReply NoteBackup NotedReply Progress ProgressReply Promise PromiseReply
    PromisedPut Propose ProposeReply Put PutLookup PutLookupReply PutReply PutWith ReconfigAccept
    ReconfigAcceptReply ReconfigExchange ReconfigExchangeReply ReconfigJoin ReconfigJoinReply
    ReconfigPrepare ReconfigPrepareReply ReconfigReady ReconfigReadyReply Redundancy RedundancyReply
    Refill Refusals RefusalsReply Repair RepairReply RepairStatus RepairStatusReply ReplicaGet
    ReplicaGetReply ReplicaList ReplicaListMany ReplicaListManyReply ReplicaListReply ReplicaPut
    ReplicaPutReply Restore RollCall RollCallReply Scoped SetBackgroundShare SetBackgroundShareReply
    Snapshots SnapshotsReply States StatesReply Status StatusReply StopRepair StopRepairReply
    StopVerify StopVerifyReply StoresAside StoresAsideReply TakeSnapshot TakeTurn TakeTurnReply
    Touch TrackEmptying TrackEmptyingReply Transfers TransfersReply TreeCompare TreeCompareReply
    TreeRoots TreeRootsReply Trees TreesReply Verify VerifyReply VerifyStatus VerifyStatusReply View
    ViewReply WatchPoll WatchPollReply WatchStart WatchStartReply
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
