//! Tests of all encodings: messages survive them, and invalid bytes cause errors, not panics.

use bytes::{Bytes, BytesMut};
use dynkv_proto::*;
use dynkv_ring::{NodeId, Position};
use dynkv_vclock::{CausalContext, Dot, HybridTime};
use proptest::prelude::*;
use serde::{Serialize, de::DeserializeOwned};

fn actor() -> impl Strategy<Value = Actor> {
    (0u64..3, 0u64..3).prop_map(|(incarnation, birth)| Actor(incarnation + 1, birth))
}

fn context() -> impl Strategy<Value = CausalContext<Actor>> {
    prop::collection::vec((actor(), 1u64..6), 0..8)
        .prop_map(|dots| dots.into_iter().map(|(actor, counter)| Dot { actor, counter }).collect())
}

fn version() -> impl Strategy<Value = Version> {
    (
        any::<u64>(),
        any::<u128>(),
        any::<bool>(),
        prop::collection::vec(any::<u8>(), 0..40),
        "[a-z/]{0,9}",
    )
        .prop_map(|(time, id, tombstone, value, text)| Version {
            time: HybridTime::from_u64(time),
            put_id: PutId(id),
            tombstone,
            content_type: text.clone(),
            meta: [(text.clone(), text)].into(),
            hash: value_hash(&value),
            value: value.into(),
        })
}

fn state() -> impl Strategy<Value = State> {
    prop::collection::vec((actor(), context(), version()), 0..5).prop_map(|puts| {
        let mut state = State::default();
        for (actor, context, version) in puts {
            state.put(actor, &context, version, Conflict::Siblings).expect("small counters");
        }
        state
    })
}

fn node() -> NodeId {
    "n1".parse().expect("a good id")
}

/// Decodes `bytes` as each kind of message.
fn decode_all(kind: u16, bytes: &Bytes) {
    fn one<M: Message>(bytes: &Bytes) {
        let _ = Frame { kind: M::KIND, header: bytes.clone(), body: Bytes::new() }.message::<M>();
    }
    let _ = Frame { kind, header: bytes.clone(), body: Bytes::new() }.message::<Get>();
    one::<Get>(bytes);
    one::<GetReply>(bytes);
    one::<Put>(bytes);
    one::<PutReply>(bytes);
    one::<List>(bytes);
    one::<ListReply>(bytes);
    one::<View>(bytes);
    one::<ViewReply>(bytes);
    one::<Status>(bytes);
    one::<StatusReply>(bytes);
    one::<Metrics>(bytes);
    one::<MetricsReply>(bytes);
    one::<Propose>(bytes);
    one::<ProposeReply>(bytes);
    one::<ReplicaGet>(bytes);
    one::<ReplicaGetReply>(bytes);
    one::<ReplicaPut>(bytes);
    one::<ReplicaPutReply>(bytes);
    one::<ReplicaList>(bytes);
    one::<ReplicaListReply>(bytes);
    one::<PutLookup>(bytes);
    one::<PutLookupReply>(bytes);
    one::<dynkv_proto::PutLookupReply>(bytes);
    one::<dynkv_proto::Promise>(bytes);
    one::<dynkv_proto::PromiseReply>(bytes);
    one::<dynkv_proto::PromisedPut>(bytes);
    one::<Gossip>(bytes);
    one::<GossipReply>(bytes);
    one::<Hints>(bytes);
    one::<HintsReply>(bytes);
    one::<DrainHints>(bytes);
    one::<DrainHintsReply>(bytes);
    one::<Trees>(bytes);
    one::<TreesReply>(bytes);
    one::<Diff>(bytes);
    one::<DiffReply>(bytes);
    one::<InspectKey>(bytes);
    one::<InspectKeyReply>(bytes);
    one::<Repair>(bytes);
    one::<RepairReply>(bytes);
    one::<RepairStatus>(bytes);
    one::<RepairStatusReply>(bytes);
    one::<StopRepair>(bytes);
    one::<StopRepairReply>(bytes);
    one::<Transfers>(bytes);
    one::<TransfersReply>(bytes);
    one::<LimitTransfers>(bytes);
    one::<ListBuckets>(bytes);
    one::<ListBucketsReply>(bytes);
    one::<Freeze>(bytes);
    one::<dynkv_proto::RedundancyReply>(bytes);
    one::<CreateSnapshot>(bytes);
    one::<CreateSnapshotReply>(bytes);
    one::<SnapshotsReply>(bytes);
    one::<LimitTransfersReply>(bytes);
    one::<SetBackgroundShare>(bytes);
    one::<SetBackgroundShareReply>(bytes);
    one::<Verify>(bytes);
    one::<VerifyReply>(bytes);
    one::<VerifyStatus>(bytes);
    one::<VerifyStatusReply>(bytes);
    one::<StopVerify>(bytes);
    one::<StopVerifyReply>(bytes);
    one::<TreeRoots>(bytes);
    one::<TreeRootsReply>(bytes);
    one::<TreeCompare>(bytes);
    one::<TreeCompareReply>(bytes);
    one::<States>(bytes);
    one::<StatesReply>(bytes);
    one::<CopyRecords>(bytes);
    one::<CopyRecordsReply>(bytes);
    one::<GcPrepareBatch>(bytes);
    one::<GcDecideBatch>(bytes);
    one::<GcDropBatch>(bytes);
    one::<GcDropReply>(bytes);
    one::<Admit>(bytes);
    one::<AdmitReply>(bytes);
    one::<Create>(bytes);
    one::<CreateReply>(bytes);
    one::<FoundingPrepare>(bytes);
    one::<FoundingPrepareReply>(bytes);
    one::<FoundingAccept>(bytes);
    one::<FoundingAcceptReply>(bytes);
    one::<FoundingTell>(bytes);
    one::<Failure>(bytes);
    let _ = Marks::from_bytes(bytes);
    let _ = State::decode(bytes.clone());
    let _ = State::digest(bytes);
    let _ = ContextToken::decode(bytes);
    let _ = BucketChange::from_payload(bytes);
    let _ = Feature::from_payload(bytes);
    let mut stream = BytesMut::from(&bytes[..]);
    while let Ok(Some(_)) = Frame::read(&mut stream, 4096) {}
}

fn put() -> Put {
    Put {
        bucket: "b".into(),
        key: "k".into(),
        context: Bytes::from_static(b"token").into(),
        put_id: PutId(5),
        retry: true,
        tombstone: false,
        content_type: "text/plain".into(),
        meta: [("a".into(), "b".into())].into(),
        hash: 77,
        w: Some(2),
        dw: None,
        pw: Some(0),
        timeout_ms: 5000,
        hops: Hops(1),
        tried: Some(vec![node()]),
        attempt: 3,
        trace: true,
    }
}

fn trees_reply() -> TreesReply {
    let trees = vec![
        TreeStatus { partition: 3, root: Some(Digest(9)), entries: 12, depth: 4 },
        TreeStatus { partition: 7, root: None, entries: 0, depth: 0 },
    ];
    TreesReply { node: node(), view: Digest(1), trees, more: true, partitions: 2, building: 1 }
}

fn diff_reply() -> DiffReply {
    let side = |digest| Some(DiffSide { digest: Digest(digest), bytes: 80, versions: 1 });
    let all = [
        (Relation::MissingHere, None, side(2)),
        (Relation::MissingThere, side(1), None),
        (Relation::OlderHere, side(1), side(2)),
        (Relation::OlderThere, side(1), side(2)),
        (Relation::Concurrent, side(1), side(2)),
        (Relation::DamagedHere, None, side(2)),
        (Relation::DamagedThere, side(1), None),
    ];
    let keys = all.map(|(relation, here, there)| DiffKey {
        partition: 5,
        bucket: "b".into(),
        key: "k".into(),
        relation,
        here,
        there,
    });
    DiffReply {
        node: node(),
        shared: 16,
        skipped: vec![2],
        differing: vec![5],
        keys: keys.into(),
        more: false,
    }
}

fn inspected_key(context: CausalContext<Actor>) -> InspectKeyReply {
    let version = StoredVersion {
        actor: Actor(1, 2),
        counter: 3,
        time_ms: 1 << 41,
        tombstone: true,
        len: u64::MAX,
    };
    let state = |hint_for| StoredState {
        hint_for,
        digest: Digest(4),
        bytes: 70,
        context: context.clone(),
        versions: vec![version.clone()],
    };
    InspectKeyReply {
        node: node(),
        home: true,
        states: vec![state(None), state(Some(node()))],
        damaged: vec!["x".into()],
        incarnation: 5,
        details: Vec::new(),
    }
}

fn stored_state(state: &State) -> StoredState {
    let version = |(dot, version): (&Dot<Actor>, &Version)| StoredVersion {
        actor: dot.actor,
        counter: dot.counter,
        time_ms: version.time.wall_ms(),
        tombstone: version.tombstone,
        len: version.value.len() as u64,
    };
    StoredState {
        hint_for: None,
        digest: State::digest(&state.encode()).expect("just encoded"),
        bytes: 0,
        context: state.context().clone(),
        versions: state.siblings().iter().map(version).collect(),
    }
}

fn repair_status() -> RepairStatusReply {
    let run = RepairRun {
        number: 1,
        partition: Some(3),
        state: RunState::Stopped,
        age_ms: 9,
        took_ms: 8,
        compared: 1,
        comparisons: 2,
        differences: 3,
        pulled: 4,
        pushed: 5,
        bytes: 6,
        errors: 1,
        last_errors: vec!["n2 is down".into()],
    };
    RepairStatusReply { node: node(), run: Some(run) }
}

fn verify_status() -> VerifyStatusReply {
    let run = VerifyRun {
        number: 1,
        state: RunState::Running,
        phase: VerifyPhase::Healing,
        rate_bytes: 1 << 25,
        age_ms: 9,
        took_ms: 8,
        steps: 5,
        steps_all: 6,
        records: 2,
        hints: 1,
        bytes: 300,
        damaged: 1,
        healed: 0,
        hints_damaged: 1,
        drifts: 1,
        errors: 1,
        last_errors: vec!["a block".into()],
        unhealed: vec![KeyName { bucket: "b".into(), key: "k".into() }],
    };
    VerifyStatusReply { node: node(), run: Some(run) }
}

fn transfers_reply() -> TransfersReply {
    let transfer = |state, partitions: &[u32], read: &[u32]| Transfer {
        state,
        peer: node(),
        partitions: partitions.to_vec(),
        read: read.to_vec(),
        records: 7,
        bytes: 800,
        rate_bytes: 80,
        idle_ms: 61_000,
        stalled: true,
        reason: "n1 is out of reach".into(),
    };
    TransfersReply {
        node: node(),
        limit_bytes: Some(1 << 20),
        to_receive: 2,
        to_give_up: 1,
        transfers: vec![
            transfer(TransferState::Receiving, &[3, 65_535], &[3]),
            transfer(TransferState::Received, &[4], &[]),
            transfer(TransferState::Serving, &[], &[]),
            transfer(TransferState::HandingOver, &[5], &[]),
        ],
        misplaced: true,
        background_share: 10,
        lost: 3,
    }
}

fn marks() -> impl Strategy<Value = Marks> {
    // Few different rounds, so that some are equal.
    let round = || (0u64..3, 0u64..2).prop_map(|(counter, nonce)| Round(counter, nonce * u64::MAX));
    (round(), round(), round()).prop_map(|(promise, agreed, decided)| Marks {
        promise,
        agreed,
        decided,
    })
}

fn gc_prepare(marks: Marks) -> GcPrepare {
    let key = |name: &'static str| GcKey {
        bucket: "b".into(),
        key: name.into(),
        digest: Digest(u128::MAX),
    };
    GcPrepare {
        partition: 65_535,
        round: marks.promise,
        view: Digest(3),
        decided: marks.decided,
        keys: vec![key("k"), key("l")],
    }
}

fn gc_drop(marks: Marks) -> GcDrop {
    GcDrop { partition: 1, round: marks.promise, keys: gc_prepare(marks).keys }
}

fn admit_reply(marks: Marks) -> AdmitReply {
    let of_partition = |partition| PartitionMarks { partition, marks };
    AdmitReply {
        marks: [0, 65_535].map(of_partition).into(),
        history: Bytes::from_static(b"entries").into(),
        is_newcomer: false,
    }
}

fn check_round_trip<M: Message + std::fmt::Debug + PartialEq>(message: &M) {
    assert_eq!(Frame::new(message, Bytes::new()).message::<M>().as_ref(), Ok(message));
}

#[test]
fn operator_messages_survive_encoding() {
    check_round_trip(&trees_reply());
    check_round_trip(&diff_reply());
    check_round_trip(&inspected_key(
        [Dot { actor: Actor(1, 2), counter: 3 }].into_iter().collect(),
    ));
    check_round_trip(&repair_status());
    check_round_trip(&verify_status());
    check_round_trip(&transfers_reply());
    check_round_trip(&LimitTransfers { limit_bytes: None });
    check_round_trip(&ListBuckets { after: Some(b"n".to_vec().into()) });
    check_round_trip(&ListBucketsReply { buckets: vec!["b".into()], next: None });
    let snapshot = SnapshotInfo {
        name: "a".into(),
        time_ms: 1,
        bytes: 2,
        state: RunState::Done,
        error: String::new(),
        path: "/a".into(),
    };
    check_round_trip(&SnapshotsReply { snapshots: vec![snapshot] });
    check_round_trip(&SetBackgroundShare { percent: 25 });
    check_round_trip(&SetBackgroundShareReply { before_percent: 10 });
    check_round_trip(&LimitTransfersReply { before_bytes: Some(u64::MAX) });
}

fn cbor<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    ciborium::into_writer(value, &mut out).expect("memory takes every byte");
    out
}

fn from_cbor<T: DeserializeOwned>(bytes: &[u8]) -> T {
    ciborium::from_reader(bytes).expect("what was just written")
}

proptest! {
    #[test]
    fn random_bytes_cause_no_panic(kind: u16, bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        decode_all(kind, &bytes.into());
    }

    /// Damaged messages reach deeper into the decoders than random bytes.
    #[test]
    fn damaged_messages_cause_no_panic(
        state in state(),
        marks in marks(),
        at: prop::sample::Index,
        byte: u8,
        cut: prop::sample::Index,
    ) {
        let position = Position::of("b", b"k");
        let (context, time) = (state.context().clone(), state.latest_time());
        let token = ContextToken::new(position, context.clone(), time, Some(node()));
        for good in [
            state.encode().to_vec(),
            token.encode(),
            cbor(&put()),
            cbor(&Failure::unknown(FailureCode::Quorum, "x")),
            cbor(&trees_reply()),
            cbor(&diff_reply()),
            cbor(&inspected_key(context)),
            cbor(&repair_status()),
            cbor(&verify_status()),
            cbor(&transfers_reply()),
            cbor(&GcPrepareBatch::new(vec![gc_prepare(marks)])),
            cbor(&GcDropBatch::new(vec![gc_drop(marks)], 1)),
            cbor(&admit_reply(marks)),
            cbor(&GcAskBatchReply::new(vec![marks], 1, Vec::new())),
        ] {
            let mut bad = good.clone();
            let at = at.index(bad.len());
            bad[at] = byte;
            decode_all(1, &bad.into());
            let cut = cut.index(good.len());
            decode_all(2, &Bytes::from(good).slice(..cut));
        }
    }

    #[test]
    fn gc_messages_survive_encoding(
        marks in marks(),
        epoch: u64,
        disk: u64,
        differing in prop::collection::vec(any::<u32>(), 0..4),
    ) {
        let round = marks.promise;
        check_round_trip(&GcAskBatch::new(vec![65_535]));
        check_round_trip(&GcAskBatchReply::new(vec![marks], epoch, Vec::new()));
        check_round_trip(&GcPrepareBatch::new(vec![gc_prepare(marks)]));
        check_round_trip(&GcVotesReply::new(vec![Some(differing)]));
        let decide = GcDecide { partition: 0, round, view: Digest(disk.into()) };
        check_round_trip(&GcDecideBatch::new(vec![decide]));
        check_round_trip(&GcDropBatch::new(vec![gc_drop(marks)], epoch));
        check_round_trip(&GcDropReply { dropped: 2 });
        check_round_trip(&Admit { node: node(), disk });
        check_round_trip(&admit_reply(marks));
        check_round_trip(&ReplicaPutReply { stamp: Stamp(epoch, marks) });
        check_round_trip(&Failure { marks, ..Failure::not_done(FailureCode::Behind, "x") });
        prop_assert_eq!(Marks::from_bytes(&marks.to_bytes()), Some(marks));
    }

    #[test]
    fn states_survive_encoding_and_equal_ones_have_equal_bytes(a in state(), b in state()) {
        prop_assert_eq!(&State::decode(a.encode()).unwrap(), &a);
        let (mut ab, mut ba) = (a.clone(), b.clone());
        // Real actors never use a dot twice. These states are random, so merge only disjoint ones.
        let is_new = |from: &State, to: &State| {
            from.siblings().iter().all(|(dot, _)| !to.context().contains(dot))
        };
        if is_new(&a, &b) && is_new(&b, &a) {
            ab.merge(b, Conflict::Siblings);
            ba.merge(a, Conflict::Siblings);
            prop_assert_eq!(ab.encode(), ba.encode());
        }
    }

    /// A state covers another one exactly if merging the other one does not change it.
    #[test]
    fn merge_of_a_covered_state_changes_nothing(
        first in state(),
        second in state(),
        third in state(),
    ) {
        // `a` and `b` grow from the same states, so equal dots stand for equal versions.
        let mut a = first.clone();
        a.merge(second.clone(), Conflict::Siblings);
        let mut b = a.clone();
        b.merge(third, Conflict::Siblings);
        for (x, y) in [(&first, &a), (&a, &b), (&second, &b), (&b, &first), (&second, &first)] {
            let mut merged = x.clone();
            merged.merge(y.clone(), Conflict::Siblings);
            prop_assert_eq!(stored_state(x).covers(&stored_state(y)), merged == *x);
        }
    }

    #[test]
    fn damaged_token_is_refused(context in context(), bit: prop::sample::Index) {
        let at = Position::of("b", b"k");
        let mut token = ContextToken::new(at, context, HybridTime::from_u64(9), Some(node())).encode();
        prop_assert!(ContextToken::decode_for(&token, at).is_ok());
        let bit = bit.index(token.len() * 8);
        token[bit / 8] ^= 1 << (bit % 8);
        prop_assert_eq!(ContextToken::decode_for(&token, at), Err(ContextError::Damaged));
    }

    #[test]
    fn lww_keeps_the_latest_version_in_any_order(
        times in prop::collection::vec(1u64..50, 1..6),
        order: u64,
    ) {
        let states: Vec<State> = times.iter().enumerate().map(|(i, &time)| {
            let mut state = State::default();
            let version = Version {
                time: HybridTime::from_u64(time),
                put_id: PutId(i as u128),
                tombstone: false,
                content_type: String::new(),
                meta: Default::default(),
                value: Bytes::new(),
                hash: value_hash(b""),
            };
            let actor = Actor(1 + i as u64, 0);
            state.put(actor, &CausalContext::new(), version, Conflict::Lww).unwrap();
            state
        }).collect();
        let mut merged = State::default();
        for i in 0..states.len() {
            let next = (i + order as usize % states.len()) % states.len();
            merged.merge(states[next].clone(), Conflict::Lww);
        }
        prop_assert_eq!(merged.siblings().len(), 1);
        prop_assert_eq!(merged.latest_time().as_u64(), *times.iter().max().unwrap());
        prop_assert!(states.iter().all(|state| merged.context().includes(state.context())));
    }
}

#[test]
fn frame_is_read_when_complete() {
    let frame = Frame::new(&put(), Bytes::from_static(b"value"));
    let mut wire = BytesMut::new();
    frame.write(42, &mut wire);
    assert_eq!(wire.len(), frame.wire_len());
    let mut arrived = BytesMut::new();
    for &byte in &wire[..wire.len() - 1] {
        arrived.extend_from_slice(&[byte]);
        assert_eq!(Frame::read(&mut arrived, 4096), Ok(None));
    }
    arrived.extend_from_slice(&wire[wire.len() - 1..]);
    let (id, again) = Frame::read(&mut arrived, 4096).unwrap().unwrap();
    assert_eq!((id, again.message::<Put>().unwrap(), &again.body[..]), (42, put(), &b"value"[..]));
    assert!(arrived.is_empty());
}

#[test]
fn invalid_lengths_are_refused_early() {
    let read = |bytes: &[u8]| Frame::read(&mut BytesMut::from(bytes), 1000);
    assert!(matches!(
        read(&997u32.to_be_bytes()),
        Err(DecodeError::FrameLength { length: 1001, .. })
    ));
    assert!(matches!(read(&15u32.to_be_bytes()), Err(DecodeError::FrameLength { .. })));
    assert!(matches!(read(&u32::MAX.to_be_bytes()), Err(DecodeError::FrameLength { .. })));
    let mut lying = BytesMut::new();
    Frame::new(&Metrics { reserved: 0 }, Bytes::new()).write(1, &mut lying);
    lying[7] = 200;
    assert!(matches!(read(&lying), Err(DecodeError::HeaderLength { header: 200, .. })));
}

/// Messages of newer peers may be longer. Shorter ones are valid only if the missing fields have
/// defaults.
#[test]
fn surplus_fields_are_skipped_and_missing_ones_named() {
    let longer = cbor(&(0u8, "a newer peer's field"));
    assert_eq!(from_cbor::<Metrics>(&longer), Metrics { reserved: 0 });
    let shorter = Frame { kind: Get::KIND, header: cbor(&("bucket",)).into(), body: Bytes::new() };
    let error = shorter.message::<Get>().unwrap_err();
    assert!(error.to_string().contains("key"), "{error}");
}

/// Skipping a deeply nested surplus field must not overflow the stack.
#[test]
fn deep_nesting_is_refused() {
    let nested = |depth: usize| {
        let mut header = vec![0x82, 0x00];
        header.extend(vec![0x81; depth]);
        header.push(0x00);
        Frame { kind: Metrics::KIND, header: header.into(), body: Bytes::new() }
            .message::<Metrics>()
    };
    assert_eq!(nested(10), Ok(Metrics { reserved: 0 }));
    assert!(matches!(nested(1_000_000), Err(DecodeError::Header { .. })));
}

#[test]
fn strings_longer_than_the_scratch_buffer_are_read() {
    let long = "k".repeat(5000);
    let put = Put {
        content_type: long.clone(),
        key: long.clone().into_bytes().into(),
        meta: [(long.clone(), long)].into(),
        ..put()
    };
    assert_eq!(from_header(&put), Ok(put));
}

fn from_header(put: &Put) -> Result<Put, DecodeError> {
    Frame::new(put, Bytes::new()).message()
}

#[test]
fn unknown_failure_code_keeps_its_number() {
    let failure = Failure::not_done(FailureCode::Other(999), "of the future");
    assert_eq!(from_cbor::<Failure>(&cbor(&failure)), failure);
}

#[test]
fn token_of_another_key_is_refused() {
    let (here, there) = (Position::of("b", b"k"), Position::of("b", b"other"));
    let token = ContextToken::blind(here).encode();
    assert_eq!(ContextToken::decode_for(&token, there), Err(ContextError::OtherKey));
    assert!(ContextToken::decode_for(&[], there).is_ok());
}

#[test]
fn put_applied_twice_is_visible_once() {
    let version = |text: &'static str, id| Version {
        time: HybridTime::from_u64(1),
        put_id: PutId(id),
        tombstone: false,
        content_type: String::new(),
        meta: Default::default(),
        value: text.into(),
        hash: value_hash(text.as_bytes()),
    };
    let blind = CausalContext::new();
    let mut state = State::default();
    for (actor, text, id) in [(1, "twin", 7), (2, "twin", 7), (3, "other", 8)] {
        state.put(Actor(actor, 0), &blind, version(text, id), Conflict::Siblings).unwrap();
    }
    let visible: Vec<_> = state.visible().map(|(_, version)| version.value.clone()).collect();
    assert_eq!(visible, ["twin", "other"]);
    assert_eq!(state.context().len(), 3);
}

/// Adds up the frames between the client, the coordinator and two other replicas.
#[test]
fn large_put_sends_little_more_than_three_copies() {
    let value = Bytes::from(vec![7; 100 * 1024]);
    let mut state = State::default();
    let version = Version {
        time: HybridTime::from_u64(1 << 60),
        put_id: PutId(u128::MAX),
        tombstone: false,
        content_type: String::new(),
        meta: Default::default(),
        hash: value_hash(&value),
        value: value.clone(),
    };
    let (written, _) = state
        .put(Actor(u64::MAX, 1000), &CausalContext::new(), version, Conflict::Siblings)
        .unwrap();
    let position = Position::of("b", b"k");
    let token =
        ContextToken::new(position, written.context, HybridTime::from_u64(1 << 60), Some(node()));
    let put = Frame::new(&Put { context: token.encode().into(), ..put() }, value.clone());
    let stamp = Stamp::default();
    let replica = ReplicaPut {
        bucket: "b".into(),
        key: "k".into(),
        stamp,
        durable: true,
        hint_for: Some(node()),
        is_unpromised: false,
        replaced: None,
    };
    let replica = Frame::new(&replica, state.encode());
    let acknowledged = Frame::new(&ReplicaPutReply { stamp: Stamp::default() }, Bytes::new());
    let sent = put.wire_len() + 2 * (replica.wire_len() + acknowledged.wire_len());
    assert!((sent as f64) < 3.01 * value.len() as f64, "{sent} bytes for {}", value.len());
}
