//! Attempts that arrive after their repetition and a later write, and ballots that do.

use std::time::Duration;

use dynkv_client::{Client, Put};
use dynkv_proto::{AttemptTimes, BucketDeleteWins, Level, PutId};
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep};

use crate::{
    buckets::Bucket,
    checker::Violation,
    data::{
        HOUR_MS,
        stage::{Stage, expect},
    },
    disk::Sickness,
    world::simulate,
};

const NO_LATE_ATTEMPT: &str = "a late attempt undoes no later write";

const SECOND: Duration = Duration::from_secs(1);

const SESSIONS: &str = "sessions";

/// For each key: its bucket, and whether the later write is a delete.
const KEYS: [(&str, &str, bool); 4] = [
    ("replaced", "plain", false),
    ("if absent", "plain", true),
    ("timestamp", "lww", false),
    ("login", SESSIONS, true),
];

async fn stage(seed: u64) -> Stage {
    stage_at(seed, Level::LATEST).await
}

async fn stage_at(seed: u64, level: Level) -> Stage {
    assert_eq!(Bucket::Lww.name(), "lww");
    let lww = Bucket::Lww.change(false, None).to_change();
    Stage::at_level(seed, level, [lww, BucketDeleteWins::new(SESSIONS, true).to_change()]).await
}

/// The write of a gateway that takes up its caller's request now.
async fn attempt(gateway: &Client, bucket: &str, key: &'static str) -> Put {
    let put = gateway.put(bucket, key, "first");
    match key {
        "replaced" => put.context(&gateway.get(bucket, key).await.expect("two nodes").context),
        "if absent" => put.if_absent(),
        _ => put,
    }
}

async fn values(client: &Client, bucket: &str, key: &'static str) -> String {
    let read = client.get(bucket, key).r(3).await.expect("no faults");
    let values = read.siblings.iter().map(|it| String::from_utf8_lossy(&it.value).into_owned());
    values.collect::<Vec<_>>().join(" ")
}

/// What happens between the later writes and the first attempts.
#[derive(PartialEq)]
enum Meanwhile {
    Nothing,
    AllRestart,
    ClocksStop,
}

/// One node misses the repetitions and the later writes. Then its gateway gets the first attempts,
/// whose deadlines pass after `deadline`.
async fn deliver_late(
    seed: u64,
    deadline: Duration,
    meanwhile: Meanwhile,
) -> Result<(), Violation> {
    // The marks of the repetitions would also stop the first attempts, but only for a minute.
    let level = if seed.is_multiple_of(2) { Level::LATEST } else { Level::FLOOR };
    let mut stage = stage_at(seed, level).await;
    let [late, well] = [0, 1].map(|offset| (seed as usize + offset) % 3);
    let [gateway, other] = [late, well].map(|at| stage.clients[at].clone());
    other.learn_time().await;
    let sent_ms = other.time_ms().expect("the clocks agree");
    let times = AttemptTimes::new(sent_ms + 100, Some(sent_ms + deadline.as_millis() as u64));
    stage.isolate(late).await;
    for (id, (key, bucket, deletes)) in (1..).zip(KEYS) {
        let repetition = attempt(&other, bucket, key).await.retry_of(PutId(id));
        let context = repetition.await.expect("two nodes").context;
        let later = match deletes {
            true => other.delete(bucket, key).context(&context).await,
            false => other.put(bucket, key, "later").context(&context).await,
        };
        later.expect("two nodes");
    }
    for node in (0..3).filter(|_| meanwhile == Meanwhile::AllRestart) {
        stage.world.stop(node).await;
        stage.world.start(node);
    }
    stage.heal().await;
    stage.separate(late, well).await;
    let attempts = join_all(KEYS.map(|(key, bucket, _)| attempt(&gateway, bucket, key))).await;
    gateway.learn_time().await;
    if meanwhile == Meanwhile::ClocksStop {
        stage.world.stop_clocks(late, stage.world.true_clock().ms_at(Instant::now()) - sent_ms);
    }
    let send = |(id, put): (u128, Put)| put.put_id(PutId(id)).attempt_times(times).into_future();
    join_all((1..).zip(attempts).map(send)).await;
    stage.heal().await;
    for (key, bucket, deletes) in KEYS {
        let found = format!("{key}: {}", values(&other, bucket, key).await);
        expect(NO_LATE_ATTEMPT, found, &format!("{key}: {}", if deletes { "" } else { "later" }))?;
    }
    Ok(())
}

/// The attempts arrive after their deadline, and all nodes have restarted meanwhile.
///
/// # Errors
/// One of them is carried out.
pub fn attempts_arrive_after_their_deadline(seed: u64) -> Result<(), Violation> {
    simulate(deliver_late(seed, 5 * SECOND, Meanwhile::AllRestart))
}

/// The attempts were repeated early, and arrive before their deadline.
///
/// # Errors
/// One of them is carried out.
pub fn attempts_arrive_after_an_early_repetition(seed: u64) -> Result<(), Violation> {
    simulate(deliver_late(seed, 100 * SECOND, Meanwhile::Nothing))
}

/// The clocks of the coordinator have stood still since the attempts were sent.
///
/// # Errors
/// One of them is carried out.
pub fn attempts_arrive_after_a_pause(seed: u64) -> Result<(), Violation> {
    simulate(deliver_late(seed, 100 * SECOND, Meanwhile::ClocksStop))
}

/// A touch is held back while the clocks of its coordinator stand still, and the key is put anew.
///
/// # Errors
/// The touch prolongs the new value.
pub fn touch_arrives_after_a_pause(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = stage(seed).await;
        stage.separate(0, 1).await;
        let sent_ms = stage.world.true_clock().ms_at(Instant::now());
        sleep(2 * SECOND).await;
        stage.clients[1].put("plain", "k", "v").ttl(60 * SECOND).await.expect("two nodes");
        stage.world.stop_clocks(0, stage.world.true_clock().ms_at(Instant::now()) - sent_ms);
        let touch = stage.clients[0].touch("plain", "k", 3_600 * SECOND);
        drop(touch.attempt_times(AttemptTimes::new(0, Some(sent_ms + 1_000))).await);
        sleep(60 * SECOND).await;
        stage.heal().await;
        expect(NO_LATE_ATTEMPT, values(&stage.clients[1], "plain", "k").await, "")
    })
}

/// A node whose clock is ahead writes a key. Then one whose clock is behind, and which has missed
/// that write, replaces it.
///
/// # Errors
/// The first timestamp lies in the future, or the second one is not later.
pub fn wrong_clocks_write_in_turn(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (stage, bucket) = (stage(seed).await, Bucket::Lww.name());
        let mut read = stage.clients[0].get(bucket, "k").await.expect("no faults");
        for (node, skew_ms) in [(0, HOUR_MS.cast_signed()), (1, -HOUR_MS.cast_signed())] {
            stage.world.set_skew(node, skew_ms);
            stage.isolate(node).await;
            let (client, before) = (&stage.clients[node], read.siblings.first().map(|it| it.time));
            client.put(bucket, "k", "v").context(&read.context).w(1).await.expect("w is 1");
            read = client.get(bucket, "k").r(1).await.expect("r is 1");
            let (time, now_ms) =
                (read.siblings[0].time, stage.world.true_clock().ms_at(Instant::now()));
            let found = format!("{} {}", Some(time) > before, time.wall_ms() <= now_ms + 1000);
            expect("timestamps grow, but not beyond the present", found, "true true")?;
        }
        Ok(())
    })
}

/// A node starts alone, so nothing corrects its clock, which is ahead. A node that has missed its
/// write replaces it.
///
/// # Errors
/// The second timestamp is not later than the first.
pub fn timestamp_of_the_future_is_replaced(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut stage, bucket) = (stage(seed).await, Bucket::Lww.name());
        stage.isolate(0).await;
        stage.world.kill(0);
        stage.world.set_skew(0, 45_000);
        stage.world.start(0);
        sleep(8 * SECOND).await;
        let (alone, other) = (&stage.clients[0], &stage.clients[1]);
        alone.put(bucket, "k", "first").w(1).await.expect("w is 1");
        let first = alone.get(bucket, "k").r(1).await.expect("r is 1");
        other.put(bucket, "k", "second").context(&first.context).await.expect("two nodes");
        let second = other.get(bucket, "k").await.expect("two nodes");
        let [first, second] = [first, second].map(|read| read.siblings[0].time);
        let now_ms = stage.world.true_clock().ms_at(Instant::now());
        let found = format!("{} {}", first.wall_ms() > now_ms, second > first);
        expect("a version is later than the one that it replaces", found, "true true")
    })
}

/// The first node starts alone with a clock that is an hour ahead, and writes these `lww` keys.
/// Then its clock is corrected. It stays cut off.
async fn write_in_the_future(stage: &mut Stage, keys: &[&'static str]) {
    stage.isolate(0).await;
    stage.world.kill(0);
    stage.world.set_skew(0, HOUR_MS.cast_signed());
    stage.world.start(0);
    sleep(8 * SECOND).await;
    for key in keys {
        stage.clients[0].put(Bucket::Lww.name(), *key, "ahead").w(1).await.expect("w is 1");
    }
    stage.world.set_skew(0, 0);
}

/// A node writes a key after the correction of its clock. The other side of a cut writes the same
/// key a little later.
///
/// # Errors
/// The earlier write wins.
pub fn corrected_clock_leaves_the_future(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut stage = stage(seed).await;
        let bucket = Bucket::Lww.name();
        write_in_the_future(&mut stage, &["another"]).await;
        stage.clients[0].put(bucket, "k", "earlier").w(1).await.expect("w is 1");
        sleep(SECOND).await;
        stage.clients[1].put(bucket, "k", "later").await.expect("two nodes");
        stage.heal().await;
        let found = values(&stage.clients[1], bucket, "k").await;
        expect("the last write wins once the clocks are right", found, "later")
    })
}

/// A key has a timestamp in the future. A node misses three puts of it, and coordinates a fourth.
/// Then it is cut off, and coordinates a fifth.
///
/// # Errors
/// The fourth put is lost, or the fifth one fails.
pub fn key_of_the_future_keeps_its_last_put(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut stage = stage(seed).await;
        let bucket = Bucket::Lww.name();
        write_in_the_future(&mut stage, &["k"]).await;
        stage.heal().await;
        expect("a read repairs", values(&stage.clients[1], bucket, "k").await, "ahead")?;
        stage.separate(0, 1).await;
        for value in ["first", "second", "third"] {
            stage.clients[1].put(bucket, "k", value).await.expect("two nodes");
        }
        stage.clients[0].put(bucket, "k", "last").await.expect("two nodes");
        stage.heal().await;
        let found = values(&stage.clients[1], bucket, "k").await;
        expect("the last write wins, also for a key of the future", found, "last")?;
        stage.isolate(0).await;
        let alone = stage.clients[0].put(bucket, "k", "alone").w(1).await;
        expect("a put needs no majority", alone.is_ok().to_string(), "true")
    })
}

/// Two leaders that cannot reach each other put the same `lww` key on the same condition. The slow
/// one has its promises first, but its disk hangs until the quick one has won. The node `restarts`
/// restarts between the two ballots.
async fn race_with_a_hanging_disk(
    stage: &mut Stage,
    key: &'static str,
    [slow, quick]: [usize; 2],
    restarts: Option<usize>,
    condition: impl Fn(Put) -> Put,
) -> Result<(), Violation> {
    stage.separate(slow, quick).await;
    let (world, clients) = (&mut stage.world, &stage.clients);
    let claim = |node: usize, value: &'static str| {
        let put = condition(clients[node].put(Bucket::Lww.name(), key, value));
        // First attempts would be forwarded, and would not wait for the disk.
        let id = PutId((slow * 100 + quick * 10 + node) as u128);
        put.timeout(60 * SECOND).retry_of(id).into_future()
    };
    world.hosts[slow].disk.set_sickness(Some(Sickness::Hanging));
    drop(clients[slow].put("plain", "jams the disk", "").timeout(SECOND).await);
    let (_, won) = join(claim(slow, "loser"), async {
        sleep(SECOND).await;
        if let Some(node) = restarts {
            world.kill(node);
            world.start(node);
            sleep(8 * SECOND).await;
        }
        let won = claim(quick, "winner").await;
        world.network.clear();
        sleep(12 * SECOND).await;
        world.hosts[slow].disk.set_sickness(None);
        won
    })
    .await;
    won.expect("a majority");
    sleep(12 * SECOND).await;
    let found = values(&clients[quick], Bucket::Lww.name(), key).await;
    expect("a loser does not discard the winner", found, "winner")
}

/// A leader whose clock is ahead has its promises, but its disk hangs. The replica that has
/// promised restarts, and lets a rival win. Then the first leader writes.
///
/// # Errors
/// The loser has discarded the winner.
pub fn promise_is_lost_between_ballots(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut stage = stage(seed).await;
        let [slow, quick, between] = [0, 1, 2].map(|offset| (seed as usize + offset) % 3);
        stage.world.set_skew(slow, HOUR_MS.cast_signed());
        race_with_a_hanging_disk(&mut stage, "k", [slow, quick], Some(between), Put::if_absent)
            .await
    })
}

/// A key has a timestamp in the future, so two leaders draw ballots with the same time. One has its
/// promises, but its disk hangs until the other has won.
///
/// # Errors
/// The loser has discarded the winner.
pub fn ballots_have_the_same_time(seed: u64) -> Result<(), Violation> {
    // The order of the dots is random, so each pair of nodes has a race.
    const RACES: [(&str, usize, usize); 3] = [("a", 0, 1), ("b", 0, 2), ("c", 1, 2)];
    simulate(async {
        let mut stage = stage(seed).await;
        write_in_the_future(&mut stage, &RACES.map(|(key, ..)| key)).await;
        stage.heal().await;
        for (key, slow, quick) in RACES {
            let get = stage.clients[slow].get(Bucket::Lww.name(), key).r(3);
            let read = get.await.expect("no faults");
            let unchanged = |put: Put| put.if_unchanged(&read);
            race_with_a_hanging_disk(&mut stage, key, [slow, quick], None, unchanged).await?;
        }
        Ok(())
    })
}
