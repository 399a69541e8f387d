//! The right that each kind of request needs.

use bytes::Bytes;
use dynkv_net::{PeerName, Right, Role};
use dynkv_proto::{
    BucketSizes, ChangeId, ChangeMap, EditMap, Failure, FailureCode, Frame, Hops, InspectKey,
    Lifetime, List, ListAll, ListMany, Message, PutWith, Scope, Touch, WatchPoll, WatchStart,
    kinds,
};
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, client_name, id},
    peer::{Peer, get, put},
};

const BUCKET: &str = "b";

/// The kinds of `dynkv_proto::kinds` by the right that they need.
const RIGHTS: [(Right<'static>, &str); 6] = [
    (Right::Connect, "VIEW STATUS CLOCK SCOPED HOLDING EXPIRING REFUSALS"),
    (
        Right::Read(BUCKET),
        "GET LIST LIST_ALL LIST_MANY INSPECT_KEY WATCH_START WATCH_POLL KEY_LOAD BUCKET_SIZES",
    ),
    (Right::Write(BUCKET), "PUT PUT_WITH EDIT_MAP TOUCH TAKE_TURN END_TURN"),
    (
        Right::Inspect,
        "BUCKET_LOAD METRICS HEALTH HINTS TREES DIFF REPAIR_STATUS VERIFY_STATUS TRANSFERS PROGRESS \
         LIST_BUCKETS SNAPSHOTS STORES_ASIDE REDUNDANCY DISK_USE TRACK_EMPTYING INSPECT_PARTITION",
    ),
    (
        Right::Administer,
        "PROPOSE CREATE DRAIN_HINTS REPAIR STOP_REPAIR VERIFY STOP_VERIFY LIMIT_TRANSFERS \
         SET_BACKGROUND_SHARE FREEZE CREATE_SNAPSHOT RESTORE TAKE_SNAPSHOT BEGIN_FETCH \
         FETCH_PIECE END_FETCH NOTE_BACKUP DELETE_SNAPSHOT COMPACT",
    ),
    (
        Right::Replicate,
        "REPLICA_GET REPLICA_PUT REPLICA_LIST PUT_LOOKUP GOSSIP TREE_ROOTS TREE_COMPARE STATES \
         COPY_RECORDS FOUNDING_PREPARE FOUNDING_ACCEPT FOUNDING_TELL ADMIT \
         RECONFIG_PREPARE RECONFIG_ACCEPT RECONFIG_JOIN \
         RECONFIG_EXCHANGE RECONFIG_READY REFILL GC_ASK_BATCH GC_PREPARE_BATCH GC_DECIDE_BATCH \
         GC_DROP_BATCH GC_OFFER PROMISE PROMISED_PUT REPLICA_LIST_MANY FIND_REPETITION \
         ENROL ROLL_CALL KEEPER_LIST GC_ASK_KEEPER",
    ),
];

/// The name and number of each kind of request in the source of the protocol.
fn declared() -> Vec<(&'static str, u16)> {
    let lines = include_str!("../../../../crates/proto/src/kinds.rs").lines();
    let kinds = lines.filter_map(|line| line.strip_prefix("pub const ")?.split_once(": u16 = "));
    let requests = kinds.filter(|(name, _)| !name.ends_with("REPLY") && *name != "FAILURE");
    let number = |text: &str| text.split(';').next().unwrap().parse().expect("a decimal number");
    let requests: Vec<_> = requests.map(|(name, text)| (name, number(text))).collect();
    assert!(requests.len() > 50, "the kinds were not found");
    requests
}

/// A request of this kind. Unless its right depends on the bucket, it is unreadable, so that a node
/// checks the right and does nothing.
fn request(kind: u16) -> Frame {
    fn frame(message: impl Message) -> Frame {
        Frame::new(&message, Bytes::new())
    }
    let (bucket, timeout_ms, hops) = (String::from(BUCKET), 5000, Hops(0));
    let list = List {
        bucket: bucket.clone(),
        partition: 0,
        prefix: "".into(),
        after: None,
        limit: 1,
        timeout_ms,
        hops,
    };
    let change = ChangeMap {
        bucket: BUCKET.into(),
        key: "m".into(),
        id: ChangeId::new(0, 0),
        covered: "".into(),
        elements: Vec::new(),
        w: None,
        dw: None,
        pw: None,
        timeout_ms,
        hops,
    };
    match kind {
        kinds::GET => frame(get(BUCKET, "k")),
        kinds::LIST => frame(list),
        kinds::LIST_ALL => frame(ListAll { list }),
        kinds::LIST_MANY => frame(ListMany::new(list, 1)),
        kinds::INSPECT_KEY => frame(InspectKey { bucket, key: "k".into() }),
        kinds::BUCKET_SIZES => frame(BucketSizes::new(Default::default(), vec![bucket])),
        kinds::WATCH_START => frame(WatchStart { bucket }),
        kinds::WATCH_POLL => frame(WatchPoll {
            bucket,
            prefix: "".into(),
            partitions: [0].into_iter().collect(),
            log: 0,
            position: 0,
            reserved: (),
            wait_ms: 0,
        }),
        kinds::KEY_LOAD => {
            let mut request = dynkv_proto::KeyLoad::default();
            request.buckets = vec![bucket];
            frame(request)
        }
        kinds::PUT => frame(put(BUCKET, "k", 1, b"")),
        kinds::PUT_WITH => frame(PutWith::new(put(BUCKET, "k", 2, b""))),
        kinds::EDIT_MAP => frame(EditMap::new(change)),
        kinds::TOUCH => frame(Touch {
            get: get(BUCKET, "k"),
            lifetime: Lifetime::ForMs(1),
            w: None,
            deadline_ms: None,
        }),
        kinds::TAKE_TURN => {
            frame(dynkv_proto::TakeTurn::new(get(BUCKET, "turn"), true, 0, true, None))
        }
        kinds::END_TURN => frame(dynkv_proto::EndTurn { get: get(BUCKET, "turn") }),
        _ => Frame { kind, header: Bytes::from_static(b"\xff"), body: Bytes::new() },
    }
}

async fn failure_code(peer: &Peer, request: Frame) -> Option<FailureCode> {
    let answer = peer.call(request).await;
    (answer.kind == kinds::FAILURE).then(|| answer.message::<Failure>().unwrap().code)
}

/// Peers that tell all rights apart.
fn names() -> [PeerName; 6] {
    [
        client_name(Role::Writer).limited_to(["other"]).unwrap(),
        client_name(Role::Reader).limited_to([BUCKET]).unwrap(),
        client_name(Role::Reader),
        client_name(Role::Writer),
        client_name(Role::Admin),
        PeerName::node(CLUSTER, id("n2")).unwrap(),
    ]
}

#[tokio::test]
async fn each_kind_needs_its_right() {
    let cluster = Cluster::start(1).await;
    for name in names() {
        let peer = cluster.connect_as(id("n1"), &name).await;
        for (kind, number) in declared() {
            let listed = RIGHTS.iter().find(|(_, kinds)| kinds.split(' ').any(|it| it == kind));
            let (right, _) = listed.unwrap_or_else(|| panic!("say here which right {kind} needs"));
            let code = failure_code(&peer, request(number)).await;
            assert_ne!(code, Some(FailureCode::UnknownKind), "give {kind} a row in server/mod.rs");
            let is_forbidden = code == Some(FailureCode::Forbidden);
            assert_eq!(is_forbidden, name.check(*right).is_err(), "{kind} of {name}: {code:?}");
            let code = failure_code(&peer, Scope::default().wrap(request(number))).await;
            assert_eq!(
                code == Some(FailureCode::Forbidden),
                is_forbidden,
                "scoped {kind} of {name}"
            );
        }
    }
}

#[tokio::test]
async fn kind_without_a_right_is_refused_for_all() {
    let (cluster, declared) = (Cluster::start(1).await, declared());
    for name in names() {
        let peer = cluster.connect_as(id("n1"), &name).await;
        for kind in (1..kinds::REPLICA_GET).filter(|kind| declared.iter().all(|it| it.1 != *kind)) {
            let code = failure_code(&peer, request(kind)).await;
            assert_eq!(code, Some(FailureCode::UnknownKind), "{kind} of {name}");
        }
    }
}
