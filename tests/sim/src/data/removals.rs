//! Each request that removes what it has read, delivered after a pause with stopped clocks.

use std::{cell::Cell, time::Duration};

use dynkv_admin::empty::Emptying;
use dynkv_client::Client;
use dynkv_proto::{AttemptTimes, BucketChange, BucketTtl, PutId};
use dynkv_ring::Change;
use tokio::time::{Instant, sleep};

use crate::{
    checker::Violation,
    data::stage::{Stage, expect},
    world::simulate,
};

const NO_LATE_ATTEMPT: &str = "a late attempt undoes no later write";

const SECOND: Duration = Duration::from_secs(1);

/// The caller waits this long for an answer, or for progress.
const PATIENCE_MS: u64 = 2_500;

/// Longer than the replicas remember the id of a write.
const PAUSE: Duration = Duration::from_secs(200);

const KEYS: usize = 200;

/// A request of a gateway's caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// A put without a context.
    Put,
    /// A delete without a context.
    Delete,
    /// A removal from a map without a context, or the reset of a counter.
    Field,
    /// The emptying of a bucket.
    Emptying,
    /// An emptying that also resets the properties.
    Drop,
    /// A change of a bucket's properties.
    Properties,
    /// The leave of a member.
    Leave,
}

impl Removal {
    /// Does what a gateway does for the request.
    async fn carry_out(self, gateway: &Client, times: AttemptTimes) {
        match self {
            Removal::Put => {
                let put = gateway.put("b", "k0", "late").put_id(PutId(1));
                drop(put.attempt_times(times).replacing().await);
            }
            Removal::Delete => {
                let delete = gateway.delete("b", "k0").put_id(PutId(1));
                drop(delete.attempt_times(times).replacing().await);
            }
            Removal::Field => {
                let read = gateway.get("b", "map").await.expect("no faults");
                if gateway.check_attempt_after(Some(times), &read).await.is_ok() {
                    let context = read.map().expect("a map").context;
                    drop(gateway.change("b", "map").context(&context).remove("n").await);
                }
            }
            Removal::Emptying | Removal::Drop => {
                let mut emptying = Emptying::new("b");
                emptying.drops = self == Removal::Drop;
                emptying.times = Some(times);
                drop(emptying.run(gateway, |_| {}).await);
            }
            Removal::Properties => {
                let ttl = BucketTtl { bucket: "b".into(), ttl_ms: Some(1) };
                propose(gateway, times, ttl.to_change()).await;
            }
            Removal::Leave => {
                let view = gateway.view();
                let last = view.membership().members().last().expect("a founded cluster");
                propose(gateway, times, Change::Leave(last.member.id)).await;
            }
        }
    }
}

async fn propose(gateway: &Client, times: AttemptTimes, change: Change) {
    if gateway.confirm_attempt(Some(times)).await.is_ok() {
        gateway.propose(change, Vec::new()).await.expect("no faults");
    }
}

/// The times of an attempt that is sent now.
async fn times_of(gateway: &Client) -> AttemptTimes {
    gateway.learn_time().await;
    let now_ms = gateway.time_ms().expect("the clocks agree");
    AttemptTimes::new(now_ms + 100, Some(now_ms + PATIENCE_MS))
}

async fn write_all(client: &Client, value: &'static str) {
    for key in 0..KEYS {
        client.put("b", format!("k{key}"), value).w(3).await.expect("no faults");
    }
    // An `lww` bucket has no maps.
    if client.change("b", "map").increment("n", 1).w(3).await.is_err() {
        client.put("b", "map", value).w(3).await.expect("no faults");
    }
}

async fn check_all(client: &Client) -> Result<(), Violation> {
    let mut kept = 0;
    for key in (0..KEYS).map(|key| format!("k{key}")).chain(["map".into()]) {
        let read = client.get("b", key).r(3).await.expect("no faults");
        kept += usize::from(read.siblings.iter().any(|it| it.value != "late"));
    }
    expect(NO_LATE_ATTEMPT, format!("{kept} keys"), &format!("{} keys", KEYS + 1))
}

/// The machine of node 0 and of the gateway wakes with the time of `paused_at`.
fn wake(stage: &Stage, paused_at: Instant) {
    let lost_ms = paused_at.elapsed().as_millis() as u64;
    stage.world.stop_clocks(0, lost_ms);
    stage.clients[0].lose_time(lost_ms);
}

/// A request waits in a paused machine, while its caller writes all keys and sets a ttl.
///
/// # Errors
/// The request undoes some of that.
pub fn removal_arrives_after_a_pause(seed: u64, removal: Removal) -> Result<(), Violation> {
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let [gateway, other] = [0, 1].map(|at| stage.clients[at].clone());
        let times = times_of(&gateway).await;
        let paused_at = Instant::now();
        sleep(3 * SECOND).await;
        write_all(&other, "later").await;
        let ttl = BucketTtl { bucket: "b".into(), ttl_ms: Some(3_600_000) };
        other.propose(ttl.to_change(), Vec::new()).await.expect("no faults");
        sleep(if seed.is_multiple_of(2) { PAUSE } else { SECOND }).await;
        gateway.refresh().await.expect("no faults");
        gateway.learn_time().await;
        sleep(SECOND / 10).await;
        let entries = gateway.view().history().len();
        wake(&stage, paused_at);
        removal.carry_out(&gateway, times).await;
        sleep(2 * SECOND).await;
        let view = other.refresh().await.expect("no faults");
        expect(
            NO_LATE_ATTEMPT,
            format!("{} changes", view.history().len() - entries),
            "0 changes",
        )?;
        expect(NO_LATE_ATTEMPT, format!("{:?}", view.buckets().ttl_ms("b")), "Some(3600000)")?;
        check_all(&other).await
    })
}

/// An emptying has begun when its machine pauses. Its caller repeats it, and writes all keys.
///
/// # Errors
/// The first emptying deletes some of them.
pub fn emptying_goes_on_after_a_pause(seed: u64, conflict: &str) -> Result<(), Violation> {
    simulate(async {
        let mut change = BucketChange::new("b");
        change.set("conflict", conflict).expect("a good property");
        let stage = Stage::new(seed, [change.to_change()]).await;
        let [gateway, other] = [0, 1].map(|at| stage.clients[at].clone());
        write_all(&other, "first").await;
        let mut emptying = Emptying::new("b");
        emptying.times = Some(times_of(&gateway).await);
        let deleted = Cell::new(0);
        let mut first = Box::pin(emptying.run(&gateway, |it| deleted.set(it.deleted)));
        while deleted.get() == 0 {
            let step = tokio::time::timeout(Duration::from_millis(1), &mut first).await;
            assert!(step.is_err(), "the emptying has ended before the pause");
        }
        let paused_at = Instant::now();
        sleep(3 * SECOND).await;
        let again = Emptying::new("b").run(&other, |_| {}).await.expect("no faults");
        assert!(again.complete, "{again:?}");
        write_all(&other, "later").await;
        wake(&stage, paused_at);
        let is_complete = first.await.is_ok_and(|emptied| emptied.complete);
        expect(NO_LATE_ATTEMPT, format!("complete: {is_complete}"), "complete: false")?;
        check_all(&other).await
    })
}

/// An emptying gets so little time that its repetition overtakes it, and the caller then writes all
/// keys and sets a ttl. The seed chooses the step at which the first run stands still, whether it
/// has a deadline, whether it drops the bucket, and whether all nodes restart meanwhile.
///
/// # Errors
/// The first emptying undoes some of that, or is incomplete without a cause.
pub fn emptying_is_overtaken(seed: u64, conflict: &str) -> Result<(), Violation> {
    simulate(async {
        let [has_deadline, drops, restarts] = [1, 2, 4].map(|bit| seed & bit != 0);
        let mut change = BucketChange::new("b");
        change.set("conflict", conflict).expect("a good property");
        let mut stage = Stage::new(seed, [change.to_change()]).await;
        let [gateway, other] = [0, 1].map(|at| stage.clients[at].clone());
        write_all(&other, "first").await;
        let mut again = Emptying::new("b");
        again.drops = drops;
        let mut emptying = again.clone();
        if has_deadline {
            // The lease outlasts the repetition, as if the run had prolonged it.
            let now_ms = times_of(&gateway).await.repeat_after_ms;
            emptying.times = Some(AttemptTimes::new(now_ms, Some(now_ms + 3_600_000)));
        }
        let deleted = Cell::new(0);
        let mut first = Box::pin(emptying.run(&gateway, |it| deleted.set(it.deleted)));
        while deleted.get() <= 20 + seed {
            let step = tokio::time::timeout(Duration::from_millis(1), &mut first).await;
            assert!(step.is_err(), "the emptying has ended before its repetition");
        }
        if restarts {
            (0..3).for_each(|node| stage.world.kill(node));
            (0..3).for_each(|node| stage.world.start(node));
            sleep(5 * SECOND).await;
        }
        let again = again.run(&other, |_| {}).await.expect("no faults");
        assert!(again.complete, "{again:?}");
        write_all(&other, "later").await;
        let ttl = BucketTtl { bucket: "b".into(), ttl_ms: Some(3_600_000) };
        other.propose(ttl.to_change(), Vec::new()).await.expect("no faults");
        let first = first.await.expect("no faults");
        sleep(2 * SECOND).await;
        check_all(&other).await?;
        let view = other.refresh().await.expect("no faults");
        expect(NO_LATE_ATTEMPT, format!("{:?}", view.buckets().ttl_ms("b")), "Some(3600000)")?;
        let is_complete = (!drops && !restarts).to_string();
        expect("an overtaken emptying is complete", first.complete.to_string(), &is_complete)
    })
}

/// All clocks were an hour ahead when the keys were written.
///
/// # Errors
/// An emptying is incomplete, or leaves a key.
pub fn emptying_spares_no_timestamp(seed: u64, conflict: &str) -> Result<(), Violation> {
    simulate(async {
        let mut change = BucketChange::new("b");
        change.set("conflict", conflict).expect("a good property");
        let stage = Stage::new(seed, [change.to_change()]).await;
        let [gateway, other] = [0, 1].map(|at| stage.clients[at].clone());
        (0..3).for_each(|node| stage.world.set_skew(node, 3_600_000));
        sleep(20 * SECOND).await;
        for key in 0..KEYS {
            other.put("b", format!("k{key}"), "first").await.expect("no faults");
        }
        (0..3).for_each(|node| stage.world.set_skew(node, 0));
        sleep(20 * SECOND).await;
        let mut emptying = Emptying::new("b");
        emptying.times = Some(times_of(&gateway).await);
        let emptied = emptying.run(&gateway, |_| {}).await.expect("no faults");
        let again = Emptying::new("b").run(&other, |_| {}).await.expect("no faults");
        let found = (emptied.reason, emptied.progress.deleted, again.progress.deleted);
        expect("a complete emptying leaves no key", format!("{found:?}"), "(None, 200, 0)")
    })
}

/// An emptying takes many times as long as its caller waits for progress.
///
/// # Errors
/// It is stopped.
pub fn slow_emptying_outlasts_its_deadline(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let gateway = &stage.clients[0];
        write_all(gateway, "first").await;
        stage.world.hosts.iter().for_each(|host| host.disk.set_reads_wait(SECOND / 10));
        let mut emptying = Emptying::new("b");
        emptying.concurrency = 1;
        emptying.times = Some(times_of(gateway).await);
        let begun = Instant::now();
        let emptied = emptying.run(gateway, |_| {}).await.expect("no faults");
        assert!(begun.elapsed() > 3 * Duration::from_millis(PATIENCE_MS), "{:?}", begun.elapsed());
        expect("a timely emptying ends", format!("{:?}", emptied.reason), "None")
    })
}
