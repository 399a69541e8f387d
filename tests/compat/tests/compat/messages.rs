//! The number and the header of every kind of message.
//!
//! Fields get different values in the order in which this file names them, so that two fields
//! cannot change places unnoticed.

use std::{collections::BTreeMap, fmt::Debug};

use dynkv_proto::*;
use dynkv_ring::{FoundingId, History, Member, NodeId, PartitionCount};
use dynkv_vclock::{CausalContext, HybridTime};
use serde::{Serialize, de::DeserializeOwned};

use crate::{pins::Pins, placement::id, wire::context};

/// Three values in CBOR.
const EMPTY: u8 = 0x80;
const FALSE: u8 = 0xf4;
const NULL: u8 = 0xf6;

#[derive(Default)]
struct Source {
    number: u8,
    flag: bool,
}

impl Source {
    fn number<T: From<u8>>(&mut self) -> T {
        self.number += 1;
        self.number.into()
    }

    fn flag(&mut self) -> bool {
        self.flag = !self.flag;
        self.flag
    }
}

trait Sample {
    fn sample(source: &mut Source) -> Self;
}

impl<T: Sample> Sample for Option<T> {
    fn sample(source: &mut Source) -> Self {
        Some(T::sample(source))
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(source: &mut Source) -> Self {
        vec![T::sample(source)]
    }
}

macro_rules! samples {
    ($source:ident: $($($type:ty),+ => $value:expr;)+) => {$($(
        impl Sample for $type {
            fn sample($source: &mut Source) -> Self {
                $value
            }
        }
    )+)+};
}

samples! {
    source:
    bool => source.flag();
    u8, u16, u32, u64 => source.number();
    Digest, Hops, PutId, TreePosition => Self(source.number());
    Actor, Round, Stamp => Self(source.number(), Sample::sample(source));
    String => format!("s{}", source.number::<u8>());
    Blob => String::sample(source).into();
    NodeId => id(&String::sample(source));
    FoundingId => Self::new(source.number());
    i64 => source.number::<u8>().into();
    ChangeId => Self::new(source.number(), 0);
    Lifetime => Self::ForMs(source.number());
    (u64, Vec<Option<u64>>) => (source.number(), Sample::sample(source));
    (u32, Blob) => (source.number(), Sample::sample(source));
    PartitionSet => Self::from_iter([source.number(), 9]);
    (NodeId, Vec<u32>) => (Sample::sample(source), Sample::sample(source));
    HybridTime => Self::from_u64(source.number());
    BTreeMap<String, String> => [(String::sample(source), String::sample(source))].into();
}

samples! {
    _source:
    CausalContext<Actor> => context();
    Level => Self(1);
    () => ();
    PartitionCount => Self::MAX;
}

fn part<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    pins: &mut Pins,
    name: &str,
    value: T,
) {
    let mut bytes = Vec::new();
    ciborium::into_writer(&value, &mut bytes).unwrap();
    assert_eq!(ciborium::from_reader::<T, _>(&bytes[..]).unwrap(), value);
    pins.bytes(name, &bytes);
}

fn message<M: Message + PartialEq + Debug>(pins: &mut Pins, name: &str, message: M) {
    let header = message.to_header();
    assert_eq!(M::from_header(&header), Ok(message));
    pin_header::<M>(pins, name, &header);
}

fn pin_header<M: Message>(pins: &mut Pins, name: &str, header: &[u8]) {
    pins.text(name, format!("{} {}", M::KIND, data_encoding::HEXLOWER.encode(header)));
}

fn replica_put(source: &mut Source) -> ReplicaPut {
    ReplicaPut {
        bucket: Sample::sample(source),
        key: Sample::sample(source),
        stamp: Sample::sample(source),
        durable: Sample::sample(source),
        hint_for: Sample::sample(source),
        is_unpromised: false,
        replaced: None,
    }
}

/// Pins a message without its last field, a flag that is off and that an earlier release lacks.
fn without_flag<M: Message + PartialEq + Debug>(pins: &mut Pins, name: &str, message: &M) {
    without(pins, name, message, &[FALSE]);
}

/// Pins a message without its last fields, each of which is one byte of `last`.
fn without<M: Message + PartialEq + Debug>(pins: &mut Pins, name: &str, message: &M, last: &[u8]) {
    let mut released = message.to_header().strip_suffix(last).unwrap().to_vec();
    released[0] -= last.len() as u8;
    assert_eq!(M::from_header(&released).as_ref(), Ok(message));
    pin_header::<M>(pins, name, &released);
}

macro_rules! structs {
    ($all:ident with $pin:ident: $($name:ident { $($field:ident)+ })+) => {
        samples! { source: $($name => Self { $($field: Sample::sample(source)),+ };)+ }

        fn $all(pins: &mut Pins) {
            $($pin(pins, stringify!($name), $name::sample(&mut Source::default()));)+
        }
    };
}

macro_rules! enums {
    ($($name:ident { $($variant:ident)+ })+) => {
        samples! { _source: $($name => [$(Self::$variant),+][1];)+ }

        fn variants(pins: &mut Pins) {
            $($(
                let name = concat!(stringify!($name), "::", stringify!($variant));
                part(pins, name, $name::$variant);
            )+)+
        }
    };
}

enums! {
    Conflict { Siblings Lww }
    FailureCode { Invalid TooLarge Context SiblingLimit Forbidden NotServing NotHome Stale Quorum
        Timeout Overloaded Storage UnknownKind NoAnswer HintsFull Behind HistoryMoved Founded
        Condition ChangeTime MapFull MapBusy Overflow Quota }
    Outcome { NotDone Unknown }
    PutOutcome { Applied AppliedPerhapsTwice NotApplied Unknown }
    Relation { MissingHere MissingThere OlderHere OlderThere Concurrent DamagedHere DamagedThere }
    RunState { Running Done Stopped Failed }
    TransferState { Receiving Received Serving HandingOver }
    VerifyPhase { Records Index Hints Healing }
    WarningKind { Certificate Ca Clock HotKey Siblings Other ClocksWereAhead Journals Tallies
        Refill }
}

structs! {
    parts with part:
    Accepted { ballot members }
    BucketTtl { bucket ttl_ms }
    Element { field value amount }
    WatchedKey { key state body_bytes }
    Announcement { address disk version load level }
    BucketChange { bucket r w dw pr pw conflict key_bytes_max value_bytes_max siblings_max grace_ms
        require_context }
    Configuration { partition epoch members }
    ContextToken { key context time fastest }
    DiffKey { partition bucket key relation here there }
    DiffSide { digest bytes versions }
    Feature { number name since }
    FirstMember { member address }
    GcKey { bucket key digest }
    GcDecide { partition round view }
    GcDrop { partition round keys }
    GcPrepare { partition round view decided keys }
    ChangeMap { bucket key id covered elements w dw pw timeout_ms hops }
    HintEntry { sequence bucket key bytes age_ms }
    HintTotals { target hints bytes oldest_ms reachable last_error }
    Holder { node disk }
    Warning { kind key text }
    KeyName { bucket key }
    ListedKey { key digest live }
    Marks { promise agreed decided }
    Member { id weight zone host }
    NodeInfo { id address boot disk version }
    NodeLoad { records disk_bytes hints oldest_hint_s }
    PartitionMarks { partition marks }
    PeerStatus { id connected rtt_us last_error suspected phi_milli silent_ms address boot version
        load level certificate_expired }
    RepairRun { number partition state age_ms took_ms compared comparisons differences pulled pushed
        bytes errors last_errors }
    SnapshotInfo { name time_ms bytes state error path }
    StateEntry { at bucket key len stamp }
    StateQuery { position have marks }
    StoredState { hint_for digest bytes context versions }
    StoredVersion { actor counter time_ms tombstone len }
    VersionDetails { actor counter expires_ms field }
    TraceStep { at_us node text }
    Transfer { state peer partitions read records bytes rate_bytes idle_ms stalled reason }
    TreeStatus { partition root entries depth }
    VerifyRun { number state phase rate_bytes age_ms took_ms steps steps_all records hints bytes
        damaged healed hints_damaged drifts errors last_errors unhealed }
    VersionHeader { actor counter time put_id flags content_type meta len hash }
    Vote { configuration promised accepted }
}

structs! {
    messages with message:
    Enrol { view partitions }
    EnrolReply { stamps }
    RollCall { view partitions }
    KeeperList { partition epoch }
    KeeperListReply { nodes is_open sealed_of promise }
    Admit { node disk }
    AdmitReply { marks history is_newcomer }
    CopyRecords { partition after marks bytes_max }
    CopyRecordsReply { marks through complete checksum records has_clients }
    Create { partitions replicas members seeds }
    CreateReply { founding view }
    CreateSnapshot { name }
    CreateSnapshotReply { frozen path }
    Diff { peer partition keys limit timeout_ms }
    DiffReply { node shared skipped differing keys more }
    DrainHints { target }
    DrainHintsReply { hints }
    Failure { code outcome message view marks trace }
    FoundingAccept { attempt participants history }
    FoundingAcceptReply { promised }
    FoundingPrepare { attempt }
    FoundingPrepareReply { promised node level participants }
    FoundingTell { history nodes }
    FoundingTellReply { reserved }
    Freeze { timeout_ms }
    FreezeReply { reserved }
    GcDropReply { dropped }
    Get { bucket key r pr timeout_ms hops trace }
    Gossip { wall_ms }
    GossipReply { wall_ms }
    Hints { target after limit }
    HintsReply { node totals hints more limit_bytes refused_full }
    Health { reserved }
    HealthReply { warnings partitions_without_majority records_unhealed puts_refused_siblings
        requests_refused_memory }
    Progress { reserved }
    ProgressReply { finished pace }
    Redundancy { reserved }
    RedundancyReply { view obstacles is_refilling waiting awaited set_aside }
    InspectKey { bucket key }
    LimitTransfers { limit_bytes }
    LimitTransfersReply { before_bytes }
    List { bucket partition prefix after limit timeout_ms hops }
    ListBuckets { after }
    ListBucketsReply { buckets next }
    ListReply { keys next complete view }
    ListAll { list }
    InspectKeyReply { node home states damaged incarnation details }
    Metrics { reserved }
    MetricsReply { text }
    Propose { entry nodes more expect }
    ProposeReply { entry view more }
    Put { bucket key context put_id retry tombstone content_type meta hash w dw pw timeout_ms hops
        tried attempt trace }
    PutLookup { bucket key put_id attempt stamp }
    PutReply { context actor counter replicas homes durable possible_duplicate view coordinator
        trace }
    ReconfigAccept { partition epoch ballot members all_members }
    ReconfigAcceptReply { vote }
    ReconfigExchange { configurations }
    ReconfigExchangeReply { configurations }
    ReconfigJoin { partition epoch sources }
    ReconfigJoinReply { reserved }
    ReconfigPrepare { partition epoch ballot replaced all_members }
    ReconfigPrepareReply { vote }
    ReconfigReady { partitions }
    ReconfigReadyReply { partitions disk }
    Repair { partition }
    RepairReply { started run }
    RepairStatus { reserved }
    RepairStatusReply { node run }
    ReplicaGet { bucket key stamp have promise }
    ReplicaGetReply { same stamp }
    ReplicaList { bucket partition prefix after limit }
    ReplicaListReply { keys more }
    ReplicaPutReply { stamp }
    SetBackgroundShare { percent }
    SetBackgroundShareReply { before_percent }
    Snapshots { reserved }
    SnapshotsReply { snapshots }
    States { asked bodies urgent }
    StatesReply { through absent found }
    Status { reserved }
    StatusReply { node cluster serving reason uptime_ms view records disk_bytes peers hints
        oldest_hint_s gc_paused level disk_problem live_bytes warnings certificate_expiry_s
        ca_expiry_s }
    StopRepair { reserved }
    StopRepairReply { stopped run }
    StopVerify { reserved }
    StopVerifyReply { stopped run }
    Transfers { reserved }
    TransfersReply { node limit_bytes to_receive to_give_up transfers misplaced background_share
        lost }
    Clock { partition }
    GetReply { context versions replicas homes view coordinator trace concurrent_delete expiry }
    TreeCompare { exact }
    TreeCompareReply { reserved }
    TreeRoots { view exact }
    TreeRootsReply { reserved }
    Trees { partition after limit }
    TreesReply { node view trees more partitions building }
    Verify { rate_bytes }
    VerifyReply { started run }
    VerifyStatus { reserved }
    VerifyStatusReply { node run }
    View { view }
    ViewReply { view history nodes }
    WatchPoll { bucket prefix partitions log position reserved wait_ms }
    WatchPollReply { has_gap keys position reserved is_isolated }
    WatchStart { bucket }
    WatchStartReply { log position partitions is_isolated view }
}

#[test]
fn messages_keep_their_numbers_and_bytes() {
    let mut pins = Pins::default();
    messages(&mut pins);
    parts(&mut pins);
    variants(&mut pins);
    let round = Round(1, 2);
    part(&mut pins, "equal marks", Marks { promise: round, agreed: round, decided: round });
    part(&mut pins, "no marks", Marks::default());
    part(&mut pins, "absent fields", BucketChange::new("carts"));
    part(&mut pins, "lifetimes", [Lifetime::OfBucket, Lifetime::Unlimited, Lifetime::UntilMs(1)]);
    let element = |value| Element { field: "f".into(), value, amount: -1 };
    let elements = [element(Some("v".into())), element(None)];
    let change = State::of_change(ChangeId::new(1, 0), CausalContext::new(), &elements);
    pins.bytes("state of a map", &change.encode());
    let mut hollow = change.clone();
    hollow.touch(0, 5, true);
    hollow.free_expired(5);
    pins.bytes("state with a hollow version", &hollow.encode());
    message(&mut pins, "DiskUse", DiskUse::default());
    let mut kept = DiskUseReply::default();
    (kept.absent, kept.hints, kept.hint_bytes, kept.tombstones) = (vec![id("n1")], 1, 2, 3);
    (kept.hollow_versions, kept.free_bytes, kept.growth_bytes_per_s) = (4, Some(5), Some(6));
    // Release 0.1.5 lacks the last field.
    let mut released = kept.to_header();
    assert_eq!(released.pop(), Some(0xf6));
    released[0] -= 1;
    assert_eq!(DiskUseReply::from_header(&released).as_ref(), Ok(&kept));
    let released = data_encoding::HEXLOWER.encode(&released);
    pins.text("DiskUseReply", format!("{} {released}", DiskUseReply::KIND));
    kept.overdue = Some(Overdue::new(7, OverdueCause::Clock));
    message(&mut pins, "DiskUseReply with overdue garbage", kept);
    let (mut compact, mut compacted) = (Compact::default(), CompactReply::default());
    compact.number = Some(1);
    (compacted.number, compacted.done_bytes, compacted.total_bytes) = (1, 2, 3);
    (compacted.failure, compacted.kept_files) = (Some("a".into()), vec!["b".into()]);
    message(&mut pins, "Compact", compact);
    message(&mut pins, "CompactReply", compacted);
    message(&mut pins, "Holding", Holding::of([1]));
    let members = vec![Holder { node: id("n1"), disk: 3 }];
    let mut held = HoldingReply::new([Configuration { partition: 1, epoch: 2, members }]);
    (held.is_serving, held.is_in_memory, held.sealed) = (true, true, (1..2).collect());
    without(&mut pins, "HoldingReply", &held, &[FALSE, NULL, NULL, EMPTY, NULL, FALSE]);
    (held.is_restored, held.laggards) = (true, Some(vec![(id("n2"), 4)]));
    without(&mut pins, "HoldingReply with laggards", &held, &[NULL, EMPTY, NULL, FALSE]);
    held.basis = Some(Basis::of(&History::new(), &Buckets::default()));
    held.former_disks = vec![(Holder { node: id("n2"), disk: 5 }, 6)];
    without(&mut pins, "HoldingReply with a basis", &held, &[NULL, FALSE]);
    held.caught_up = Some(vec![id("n3")]);
    without_flag(&mut pins, "HoldingReply with members that have caught up", &held);
    held.must_spread = true;
    message(&mut pins, "HoldingReply of a member that must spread its writes", held);
    for step in [EmptyingStep::Begin, EmptyingStep::Ask, EmptyingStep::End] {
        let mut track = TrackEmptying::new(step, "b", "p".into());
        track.ticket = Some(1);
        without(&mut pins, &format!("TrackEmptying {step:?}"), &track, &[FALSE]);
    }
    let mut flush = TrackEmptying::new(EmptyingStep::Begin, "b", "".into());
    flush.is_flush = true;
    message(&mut pins, "TrackEmptying of a flush", flush);
    let mut tracked = TrackEmptyingReply::default();
    tracked.ticket = Some(1);
    without(&mut pins, "TrackEmptyingReply", &tracked, &[NULL]);
    tracked.time = Some(HybridTime::from_u64(2));
    message(&mut pins, "TrackEmptyingReply with a time", tracked);
    let (mut used, mut told, mut listed) =
        (ExpiringCredential::default(), Expiring::default(), ExpiringReply::default());
    (used.expiry_s, used.issued_s, used.name, used.is_token) = (2, 1, "a".into(), true);
    (told.used, listed.used) = (vec![used.clone()], vec![used]);
    message(&mut pins, "Expiring", told);
    message(&mut pins, "ExpiringReply", listed);
    let mut refused = RefusedCommand::default();
    (refused.gateway, refused.count, refused.latest_ms) = (1, 2, 3);
    (refused.bucket, refused.command, refused.code) = ("b".into(), "c".into(), "d".into());
    let mut reported = Refusals::default();
    reported.refused = vec![refused.clone()];
    message(&mut pins, "Refusals", reported);
    let mut kept = RefusalsReply::default();
    kept.refused = vec![refused];
    message(&mut pins, "RefusalsReply", kept);
    pins.bytes("ReadPurpose::AllWrites", &ReadPurpose::AllWrites.to_body());
    pins.bytes("ReadPurpose::BeforePut", &ReadPurpose::BeforePut.to_body());
    pins.bytes("ReadPurpose::BeforeDelete", &ReadPurpose::BeforeDelete.to_body());
    message(
        &mut pins,
        "BucketSizes",
        BucketSizes::new([1].into_iter().collect(), vec!["b".into()]),
    );
    let (mut size, mut sizes) = (BucketSize::default(), BucketSizesReply::default());
    (size.keys, size.bytes, size.tombstones, size.expired_bytes) = (1, 2, 3, 4);
    (size.is_estimate, sizes.omits_buckets) = (true, true);
    (sizes.buckets, sizes.behind) = (vec![("b".into(), size)], vec![id("n1")]);
    message(&mut pins, "BucketSizesReply", sizes);
    pins.text("tag", tag_of([PutId(1), PutId(2)], false));
    let cursor = CursorToken {
        scope: 1,
        assignment: CursorToken::hash([&b"a"[..]]),
        logs: vec![(id("n1"), 3, 4)],
    };
    pins.bytes("cursor of a watch", &cursor.encode());
    let mut clock = ClockReply::new(1);
    (clock.passed_ms, clock.is_for_all) = (Some(2), true);
    // Release 0.1.3 sends three elements, and skips the fourth.
    assert_eq!(ClockReply::from_header(&[0x83, 1, 2, 0xf5]).as_ref(), Ok(&clock));
    clock.agreed_ms = Some(3);
    let mut released = clock.to_header();
    assert_eq!(released.pop(), Some(3));
    released[0] -= 1;
    let released = data_encoding::HEXLOWER.encode(&released);
    pins.text("ClockReply", format!("{} {released}", ClockReply::KIND));
    let source = &mut Source::default();
    let mut edit = EditMap::new(Sample::sample(source));
    (edit.lifetime, edit.is_window) = (Lifetime::ForMs(1), true);
    let later = [FALSE, NULL, FALSE, FALSE, NULL, NULL, FALSE, FALSE];
    without(&mut pins, "EditMap", &edit, &later);
    edit.is_default = true;
    without(&mut pins, "EditMap with a default lifetime", &edit, &later[1..]);
    edit.expected_tag = Some(Digest(2));
    without(&mut pins, "EditMap with a tag", &edit, &later[2..]);
    edit.is_ordered = true;
    without(&mut pins, "EditMap in order", &edit, &later[4..]);
    (edit.unread, edit.late_from_ms) = (Some(Unread::Replace), Some(3));
    without(&mut pins, "EditMap with a moment", &edit, &later[6..]);
    edit.has_life = true;
    without_flag(&mut pins, "EditMap with a life", &edit);
    edit.spares_unread = true;
    message(&mut pins, "EditMap that spares unread writes", edit);
    part(&mut pins, "unread", [Unread::Refuse, Unread::Replace, Unread::Keep]);
    part(&mut pins, "deliveries", [Delivery::WithId, Delivery::WithIdUnlessBusy, Delivery::Once]);
    let quantities = vec![("f".into(), Some(-1))];
    let mut reply = EditMapReply::new(Sample::sample(source), quantities);
    without(&mut pins, "EditMapReply", &reply, &[NULL]);
    reply.expires_ms = Some(1);
    message(&mut pins, "EditMapReply with an expiry", reply);
    let mut restore = Restore::new(Sample::sample(source));
    without_flag(&mut pins, "Restore", &restore);
    restore.is_default = true;
    message(&mut pins, "Restore with a default lifetime", restore);
    let (promised, ballot) = (&mut Source::default(), (HybridTime::from_u64(1), id("n1")));
    let mut promise = Promise::new(Sample::sample(promised), ballot, Digest(2), true);
    without(&mut pins, "Promise", &promise, &[NULL]);
    promise.turn_ms = Some(3);
    message(&mut pins, "Promise for a turn", promise);
    message(&mut pins, "PromiseReply", PromiseReply::new(Sample::sample(promised), Some(ballot)));
    let put = PromisedPut::new(replica_put(promised), ballot, Digest(2), Some(context()));
    let mut released = put.to_header();
    // The last release leaves out the last two fields of the inner put.
    let end = 1 + put.put.to_header().len();
    assert_eq!(Vec::from_iter(released.drain(end - 2..end)), [FALSE, NULL]);
    released[1] -= 2;
    assert_eq!(PromisedPut::from_header(&released), Ok(put));
    pin_header::<PromisedPut>(&mut pins, "PromisedPut", &released);
    pins.text("PromisedPut::OVERTAKEN", PromisedPut::OVERTAKEN);
    let lookup = PutLookupReply {
        outcome: Sample::sample(promised),
        actor: Sample::sample(promised),
        counter: Sample::sample(promised),
        stamp: Sample::sample(promised),
        forwarded_to: Some(vec![id("n1")]),
        has_won: true,
    };
    message(&mut pins, "PutLookupReply", lookup);
    let dot = dynkv_vclock::Dot::new(Actor(1, 2).tally(3), TALLY_START + 1);
    let tally = element(None).to_tally(&dot, HybridTime::from_u64(4));
    part(&mut pins, "tally", VersionHeader::new(&dot, &tally));
    part(&mut pins, "BucketQuota", BucketQuota::new("b", Some(5)));
    part(&mut pins, "BucketDeleteWins", BucketDeleteWins::new("b", true));
    part(&mut pins, "BucketLocalDecisions", BucketLocalDecisions::new("b", true));
    let token = ContextToken::blind(dynkv_ring::Position(0));
    let read = MapRead { token, live: vec![(Actor(1, 2), 3, "f".into())] };
    pins.bytes("Replaced", &read.replacing(&["f".into()].into()).encode());
    let (mut lives, mut context) = (Lives::default(), CausalContext::new());
    (lives.begun, lives.ended) = (2, 1);
    lives.add_to(&mut context);
    let (_, mut version) = change.siblings().clone().into_iter().next().unwrap();
    version.set_life(2);
    part(&mut pins, "lives", (context, version.meta));
    let source = &mut Source::default();
    message(&mut pins, "Refill", Refill::new(1, true));
    message(&mut pins, "GcAskBatch", GcAskBatch::new(vec![1, 2]));
    message(&mut pins, "GcAskBatchReply", GcAskBatchReply::new(Sample::sample(source), 1, vec![2]));
    message(&mut pins, "GcPrepareBatch", GcPrepareBatch::new(Sample::sample(source)));
    message(&mut pins, "GcDecideBatch", GcDecideBatch::new(Sample::sample(source)));
    message(&mut pins, "GcVotesReply", GcVotesReply::new(vec![None, Some(vec![1])]));
    message(&mut pins, "GcDropBatch", GcDropBatch::new(Sample::sample(source), 1));
    message(&mut pins, "GcOffer", GcOffer::new(vec![(1, Sample::sample(source))]));
    message(&mut pins, "GcOfferReply", GcOfferReply::default());
    let many = &mut Source::default();
    let mut list = ListMany::new(Sample::sample(many), 9);
    (list.ordered, list.from, list.before) = (true, "a".into(), Some("b".into()));
    message(&mut pins, "ListMany", list.clone());
    message(&mut pins, "ReplicaListMany", ReplicaListMany::new(list, Sample::sample(many)));
    let (keys, through) = (Sample::sample(many), Sample::sample(many));
    let listed = ListManyReply::new(keys, Some(through), Sample::sample(many), Digest(1));
    message(&mut pins, "ListManyReply", listed);
    let held = ReplicaListManyReply::new(Sample::sample(many), Sample::sample(many), vec![1]);
    message(&mut pins, "ReplicaListManyReply", held);
    pins.text("BUCKET_QUOTA_KIND", BUCKET_QUOTA_KIND);
    pins.text("BUCKET_QUORUM_KIND", BUCKET_QUORUM_KIND);
    pins.text("REGIONS_READY_KIND", REGIONS_READY_KIND);
    pins.text("KEEPERS_LIMIT_KIND", KEEPERS_LIMIT_KIND);
    message(&mut pins, "FindRepetition", FindRepetition::new(PutId(1), 2));
    message(&mut pins, "FindRepetitionReply", FindRepetitionReply::new(Some(true)));
    let (full, times) = (&mut Source::default(), AttemptTimes::new(1, Some(2)));
    let put = PutWith {
        put: Sample::sample(full),
        lifetime: Sample::sample(full),
        if_tag: Sample::sample(full),
        times: Some(times),
        is_take: false,
        has_life: false,
    };
    without(&mut pins, "PutWith", &put, &[FALSE, FALSE]);
    without_flag(&mut pins, "PutWith that takes", &PutWith { is_take: true, ..put.clone() });
    message(&mut pins, "PutWith with a life", PutWith { has_life: true, ..put });
    let unpromised = ReplicaPut { is_unpromised: true, ..replica_put(full) };
    without(&mut pins, "ReplicaPut without promises", &unpromised, &[NULL]);
    let put = replica_put(&mut Source::default());
    without(&mut pins, "ReplicaPut", &put, &[FALSE, NULL]);
    let replaced = Some(ReplacedState::new(Digest(1), 2, 3, 4));
    message(&mut pins, "ReplicaPut that replaces", ReplicaPut { replaced, ..put });
    let get = Sample::sample(full);
    let touch = Touch { get, lifetime: Lifetime::ForMs(1), w: None, deadline_ms: Some(2) };
    message(&mut pins, "Touch", touch);
    message(&mut pins, "RollCallReply", RollCallReply { denied: vec![(1, Round(2, 3))] });
    message(&mut pins, "GcAskKeeper", GcAskKeeper { view: Digest(1), rounds: vec![(2, 3)] });
    let batch = GcAskBatchReply::new(Vec::new(), 1, vec![2]);
    message(&mut pins, "GcAskKeeperReply", GcAskKeeperReply { batch, refused: vec![3] });
    part(&mut pins, "BucketQuorum", BucketQuorum::new("b", Quorum::Majority));
    let mut scope = Scope::new(Some(Quorum::Local), Some("eu".into()));
    scope.all_but = Some(1);
    let scoped = scope.wrap(Frame::new(&Clock { partition: 1 }, Default::default()));
    // The last release has no turn at the end of the scope.
    let mut released = scoped.header.to_vec();
    released[1] -= 1;
    let end = released.iter().position(|byte| *byte == NULL).unwrap();
    released.remove(end);
    assert_eq!(Scoped::from_header(&released), scoped.message());
    pin_header::<Scoped>(&mut pins, "Scoped", &released);
    let turn = TurnId { leader: id("n1"), number: 2 };
    scope.turn = Some(turn);
    part(&mut pins, "Scope with a turn", scope);
    let source = &mut Source::default();
    let mut take = TakeTurn::new(Sample::sample(source), true, 3, false, Some(true));
    without(&mut pins, "TakeTurn", &take, &[0]);
    take.distance_ms = 150;
    message(&mut pins, "TakeTurn of a far gateway", take);
    let reply = TakeTurnReply::new(Sample::sample(source), turn, Some(ballot.0), true, false);
    message(&mut pins, "TakeTurnReply", reply);
    message(&mut pins, "EndTurn", EndTurn { get: Sample::sample(source) });
    message(&mut pins, "EndTurnReply", EndTurnReply { view: Digest(1) });
    message(&mut pins, "BucketLoad", BucketLoad::default());
    let (mut load, mut row) = (BucketLoadReply::default(), BucketRequests::default());
    (row.bucket, row.reads, row.writes) = ("b".into(), 2, 3);
    (load.window_ms, load.buckets, load.other, load.missed_max) = (1, vec![row], 4, 5);
    message(&mut pins, "BucketLoadReply", load);
    let mut keys = KeyLoad::default();
    keys.buckets = vec!["b".into()];
    message(&mut pins, "KeyLoad", keys);
    let (mut load, mut row) = (KeyLoadReply::default(), KeyRequests::default());
    (row.bucket, row.key, row.hash, row.reads) = ("b".into(), "k".into(), Some(4), 5);
    (row.writes, row.bytes, row.work, row.size) = (6, 7, 8, 9);
    (load.window_ms, load.requests, load.work, load.keys) = (1, 2, 3, vec![row]);
    message(&mut pins, "KeyLoadReply", load);
    let mut stored = StoredKey::default();
    stored.bucket = "b".into();
    stored.key = "k".into();
    stored.digest = Some(Digest(1));
    let mut inspect = InspectPartition::default();
    inspect.partition = 2;
    inspect.after = Some(stored.clone());
    message(&mut pins, "InspectPartition", inspect);
    let mut page = InspectPartitionReply::default();
    page.keys = vec![stored];
    message(&mut pins, "InspectPartitionReply", page);
    message(&mut pins, "TakeSnapshot", TakeSnapshot::new("s".into(), 1, vec![id("n1")]));
    message(&mut pins, "StoresAside", StoresAside::default());
    let store = StoreAside::new("s".into(), 1, 2, "p".into(), true);
    message(&mut pins, "StoresAsideReply", StoresAsideReply::new(vec![store], 3));
    message(&mut pins, "BeginFetch", BeginFetch::new("s".into()));
    let entries = vec![FetchEntry::new("p".into(), Some(5))];
    message(&mut pins, "BeginFetchReply", BeginFetchReply::new(1, 2, 3, 4, entries));
    message(&mut pins, "FetchPiece", FetchPiece::new(1, 2, 3, Some(4)));
    message(&mut pins, "FetchPieceReply", FetchPieceReply::new(1));
    message(&mut pins, "EndFetch", EndFetch::new(1));
    message(&mut pins, "NoteBackup", NoteBackup::new(1));
    message(&mut pins, "NotedReply", NotedReply::default());
    message(&mut pins, "DeleteSnapshot", DeleteSnapshot::new("s".into(), Some(1), true));
    message(&mut pins, "DeleteSnapshotReply", DeleteSnapshotReply::new(Some(1)));
    pins.text("BUCKET_DELETE_WINS_KIND", BUCKET_DELETE_WINS_KIND);
    pins.text("BUCKET_LOCAL_DECISIONS_KIND", BUCKET_LOCAL_DECISIONS_KIND);
    pins.text("BUCKET_TTL_KIND", BUCKET_TTL_KIND);
    pins.text("BUCKET_CHANGE_KIND", BUCKET_CHANGE_KIND);
    pins.text("FEATURE_CHANGE_KIND", FEATURE_CHANGE_KIND);
    pins.text("Holder::FIRST_DISK", Holder::FIRST_DISK);
    pins.text("Stamp::LACKS_DATA", Stamp::LACKS_DATA);
    pins.text("Stamp::NO_EPOCH", Stamp::NO_EPOCH);
    pins.check("messages");
}
