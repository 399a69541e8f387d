//! Messages of garbage collection from a node with another membership history. A member must refuse
//! them, but no client can observe whether it does. So this check sends the messages itself.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::{Class, Connection, Expect};
use dynkv_proto::{
    Digest, Failure, FailureCode, Frame, GcDecide, GcDecideBatch, GcKey, GcPrepare, GcPrepareBatch,
    Message, Round, kinds,
};
use dynkv_ring::Position;

use crate::{
    checker::Violation,
    world::{World, simulate},
};

const PROMISE: &str = "a member takes part in rounds of its own history only";

const TIMEOUT: Duration = Duration::from_secs(2);

/// Higher than the counter of any real round.
const COUNTER: u64 = u64::MAX / 2;

/// Sends a member prepare and decide messages, with its own history and with another one.
///
/// # Errors
/// If the member accepts a foreign history or refuses its own.
pub fn check_foreign_rounds(seed: u64) -> Result<(), Violation> {
    simulate(ask(seed))
}

async fn ask(seed: u64) -> Result<(), Violation> {
    let mut world = World::new(seed, 3);
    world.create_cluster(8, 3, 0).await;
    // By then all nodes know all disks.
    tokio::time::sleep(Duration::from_secs(20)).await;
    let client = world.client(TIMEOUT).await;
    let own = client.refresh().await.expect("a founded cluster answers").digest();
    let other = Digest(own.0 ^ 1);
    let non_member = world.non_member();
    let host = &world.hosts[seed as usize % 3];
    let member = non_member.connect(host.address, Expect::Node(host.id)).await.expect("it listens");
    let partition = Position::of("plain", b"k").partition(client.view().ring().partitions()).0;
    let key = GcKey { bucket: "plain".into(), key: b"k".to_vec().into(), digest: Digest(0) };
    let prepare = |counter, view| {
        GcPrepareBatch::new(vec![GcPrepare {
            partition,
            round: Round(COUNTER + counter, 1),
            view,
            decided: Round::default(),
            keys: vec![key.clone()],
        }])
    };
    let decide = |counter, view| {
        GcDecideBatch::new(vec![GcDecide { partition, round: Round(COUNTER + counter, 1), view }])
    };
    let answers = [
        ("promises a round of another history", is_refused(&member, &prepare(1, other)).await),
        ("refuses a round of its own history", !is_refused(&member, &prepare(2, own)).await),
        ("decides a round of another history", is_refused(&member, &decide(2, other)).await),
        (
            "refuses to decide a round of its own history",
            !is_refused(&member, &decide(2, own)).await,
        ),
    ];
    match answers.into_iter().find(|(_, right)| !right) {
        Some((what, _)) => {
            Err(Violation { promise: PROMISE, key: None, what: format!("{} {what}", host.id) })
        }
        None => Ok(()),
    }
}

/// Whether `member` refuses the message because of its history.
async fn is_refused<M: Message>(member: &Connection, request: &M) -> bool {
    let frame = Frame::new(request, Bytes::new());
    let answer =
        member.call(Class::Background, frame, TIMEOUT).await.expect("nothing is lost here");
    answer.kind == kinds::FAILURE
        && answer.message::<Failure>().is_ok_and(|failure| failure.code == FailureCode::Stale)
}
