//! Maps with one life, while a fault lasts and after it.

use std::time::Duration;

use dynkv_client::{Client, Error};
use dynkv_node::storage::Space;
use dynkv_proto::{BucketChange, BucketOneLife, BucketTtl};
use futures_util::future::{join, join_all};
use tokio::time::sleep;

use crate::{
    checker::Violation,
    data::stage::{Stage, expect},
    disk::Sickness,
    world::simulate,
};

const STAYS_ENDED: &str = "no change of an ended life shows again";
const ONE_EXPIRY: &str = "a map has the lifetime that was last set";

const BUCKET: &str = "maps";
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The bucket has a ttl of a day, and this `r` and `w`.
async fn stage(seed: u64, quorum: &str) -> Stage {
    let mut change = BucketChange::new(BUCKET);
    for (name, value) in [("r", quorum), ("w", quorum), ("dw", quorum), ("grace_ms", "120000")] {
        change.set(name, value).expect("a good property");
    }
    let ttl = BucketTtl { bucket: BUCKET.into(), ttl_ms: Some(86_400_000) };
    let one_life = BucketOneLife::new(BUCKET, true);
    Stage::new(seed, [change.to_change(), ttl.to_change(), one_life.to_change()]).await
}

/// The fields of a map, and the minutes that it has left.
async fn shown(client: &Client, key: &str, r: u8) -> String {
    let read = client.get(BUCKET, key.to_owned()).r(r).await.expect("enough replicas");
    let left = read.siblings.first().and_then(|it| it.ttl).map(|it| it.as_secs().div_ceil(60));
    let fields = read.map().expect("a map").fields.into_keys();
    Vec::from_iter(fields.chain(left.map(|minutes| format!("for {minutes} min")))).join(" ")
}

fn expect_no_records(stage: &Stage) -> Result<(), Violation> {
    let records = stage.world.hosts.iter().flat_map(|it| it.disk.content(Space::Records, &[]));
    expect("ended maps leave nothing", format!("{} records", records.count()), "0 records")
}

/// One side of a cut deletes a session. The other saves it, and a further save comes late.
///
/// # Errors
/// The session is back, or the next login lacks a field.
pub fn logout_of_a_map_outlasts_a_cut(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = stage(seed, "1").await;
        let [near, other] = [0, 1].map(|at| stage.clients[at].clone());
        near.change(BUCKET, "s").assign("user", "ada").ttl(30 * MINUTE).w(3).await.expect("up");
        let read = near.get(BUCKET, "s").await.expect("no faults").map().expect("a map");
        let late = || other.change(BUCKET, "s").context(&read.context).assign("late", "1");
        stage.isolate(0).await;
        other.delete(BUCKET, "s").replacing().await.expect("two nodes");
        let save = near.change(BUCKET, "s").assign("seen", "now").increment("visits", 1);
        save.ttl(60 * MINUTE).await.expect("w is 1");
        stage.heal().await;
        late().w(3).await.expect("a late change is acknowledged");
        expect(STAYS_ENDED, shown(&near, "s", 3).await, "")?;
        sleep(10 * MINUTE).await;
        expect_no_records(&stage)?;
        near.change(BUCKET, "s").assign("user", "bob").ttl(5 * MINUTE).w(3).await.expect("up");
        let refused = late().await.err().and_then(|error| error.code());
        expect(STAYS_ENDED, format!("{refused:?}"), "Some(Context)")?;
        expect(STAYS_ENDED, shown(&other, "s", 3).await, "user for 5 min")
    })
}

/// A node misses a longer and a shorter setting, and frees the prolonged map. It is down, cut off
/// or full meanwhile, as the seed chooses. Then all clients change both maps.
///
/// # Errors
/// The prolonged map has lost a field, or the shortened one has kept one.
pub fn sick_member_changes_no_lifetime(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut stage = stage(seed, "2").await;
        let client = stage.clients[1].clone();
        for (key, ttl) in [("longer", MINUTE), ("shorter", 60 * MINUTE)] {
            let change = client.change(BUCKET, key).assign("user", "ada").increment("visits", 1);
            change.ttl(ttl).w(3).await.expect("no faults");
        }
        match seed % 3 {
            0 => stage.world.kill(0),
            1 => stage.isolate(0).await,
            _ => stage.world.hosts[0].disk.set_sickness(Some(Sickness::NearlyFull)),
        }
        for (key, ttl) in [("longer", 60 * MINUTE), ("shorter", MINUTE)] {
            client.change(BUCKET, key).ttl(ttl).await.expect("two nodes");
        }
        sleep(3 * MINUTE).await;
        expect(ONE_EXPIRY, shown(&client, "longer", 2).await, "user visits for 57 min")?;
        expect(ONE_EXPIRY, shown(&client, "shorter", 2).await, "")?;
        if !stage.world.is_up(0) {
            stage.world.start(0);
        }
        stage.world.network.clear();
        for key in ["longer", "shorter"] {
            let changes =
                stage.clients.iter().map(|it| it.change(BUCKET, key).assign("seen", "now"));
            for changed in join_all(changes.map(IntoFuture::into_future)).await {
                changed.expect("two nodes");
            }
        }
        stage.world.hosts[0].disk.set_sickness(None);
        sleep(30 * SECOND).await;
        expect(ONE_EXPIRY, shown(&client, "longer", 3).await, "seen user visits for 57 min")?;
        expect(STAYS_ENDED, shown(&client, "shorter", 3).await, "seen for 1440 min")
    })
}

/// Counts a failed login as a limiter does, which gives the first one a lifetime.
async fn fail_login(client: &Client, key: &str) {
    let count = client.change(BUCKET, key.to_owned()).increment("value", 1).without_id();
    let may_be_first = match count.as_window().await {
        Ok(stored) => stored.count() == Some(1),
        Err(error) => matches!(error, Error::Unknown { .. }),
    };
    let expire = || client.change(BUCKET, key.to_owned()).ttl(MINUTE).at_leader();
    if may_be_first && expire().await.is_err() {
        expire().await.expect("two nodes");
    }
}

/// Three clients count failed logins, and delete the counter after a success. With an odd seed, a
/// node is killed meanwhile.
///
/// # Errors
/// A counter has the ttl of its bucket, or leaves a record for good.
pub fn each_counter_of_a_limiter_ends(seed: u64) -> Result<(), Violation> {
    const USERS: usize = 60;
    simulate(async {
        let mut stage = stage(seed, "2").await;
        let clients = stage.clients.clone();
        let attempts = async |(number, client): (usize, &Client), user: usize| {
            let key = format!("user{user}");
            for attempt in 0..3 {
                if (user + number + attempt).is_multiple_of(4) {
                    drop(client.delete(BUCKET, key.clone()).replacing().await);
                } else {
                    fail_login(client, &key).await;
                }
            }
        };
        let load = async {
            for user in 0..USERS {
                join_all(clients.iter().enumerate().map(|it| attempts(it, user))).await;
            }
        };
        let victim = (seed / 2 % 3) as usize;
        let fault = async {
            sleep(SECOND / 5).await;
            if !seed.is_multiple_of(2) {
                stage.world.kill(victim);
                sleep(SECOND).await;
                stage.world.start(victim);
            }
        };
        join(load, fault).await;
        sleep(2 * MINUTE).await;
        for user in 0..USERS {
            expect(ONE_EXPIRY, shown(&clients[0], &format!("user{user}"), 3).await, "")?;
        }
        sleep(10 * MINUTE).await;
        expect_no_records(&stage)
    })
}
