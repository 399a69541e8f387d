//! Keys whose versions have had different lifetimes.

use std::time::Duration;

use dynkv_client::Client;
use dynkv_proto::{BucketTtl, FailureCode, Lifetime, PutId};
use tokio::time::sleep;

use crate::{
    buckets::Bucket,
    checker::Violation,
    data::stage::{Stage, expect},
    disk::Sickness,
    world::simulate,
};

const AS_A_WHOLE: &str = "a map expires as a whole";
const TOUCH_HOLDS: &str = "a write drops no version that another replica has prolonged";

const CARTS: &str = "carts";
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Lifetime = Lifetime::ForMs(60 * 60 * 1000);

/// A cluster whose carts live for a minute.
async fn stage(seed: u64) -> Stage {
    let ttl = BucketTtl { bucket: CARTS.into(), ttl_ms: Some(60_000) }.to_change();
    Stage::new(seed, [ttl, Bucket::One.change(false, None).to_change()]).await
}

async fn quantities(client: &Client, bucket: &str, key: &'static str) -> String {
    let map = client.get(bucket, key).r(3).await.expect("no faults").map().expect("a map");
    let show = |(name, field): (&String, &dynkv_proto::Field)| {
        format!("{name} {}", field.quantity().expect("a number"))
    };
    map.fields.iter().map(show).collect::<Vec<_>>().join(", ")
}

/// Carts outlive the ttl of their bucket in several ways, and are then changed as usual.
///
/// # Errors
/// A part of a cart has expired.
pub fn changes_follow_longer_lives(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = stage(seed).await;
        let client = &stage.clients[0];
        let add = |key, field, amount| client.change(CARTS, key).increment(field, amount);
        for key in ["touched", "own ttl", "no ttl"] {
            add(key, "milk", 5).await.expect("no faults");
        }
        client.get(CARTS, "touched").touch(HOUR).await.expect("no faults");
        add("own ttl", "milk", 0).lifetime(HOUR).await.expect("no faults");
        add("no ttl", "milk", 0).lifetime(Lifetime::Unlimited).await.expect("no faults");
        for key in ["touched", "own ttl", "no ttl"] {
            add(key, "milk", -4).await.expect("no faults");
            add(key, "eggs", 6).without_id().await.expect("no faults");
        }
        sleep(2 * MINUTE).await;
        for key in ["touched", "own ttl", "no ttl"] {
            let found = format!("{key}: {}", quantities(client, CARTS, key).await);
            expect(AS_A_WHOLE, found, &format!("{key}: eggs 6, milk 1"))?;
        }
        let lasting = client.get(CARTS, "no ttl").await.expect("no faults");
        let expiries = lasting.siblings.iter().filter(|it| it.expires_ms.is_some()).count();
        expect("a map without a ttl shows no expiry", expiries.to_string(), "0")?;
        client.change(CARTS, "touched").clear().increment("tea", 1).await.expect("no faults");
        sleep(2 * MINUTE).await;
        expect("a cleared map begins a new life", quantities(client, CARTS, "touched").await, "")
    })
}

/// A change without a ttl is repeated after a later change, and a window follows such a change.
///
/// # Errors
/// One of the maps has not expired.
pub fn lifetimes_follow_a_change_without_ttl(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = stage(seed).await;
        let change = |key| stage.clients[0].change(CARTS, key);
        let lasting = |key| change(key).increment("n", 1).lifetime(Lifetime::Unlimited);
        let (first, id) = lasting("repeated").prepare().await.expect("no faults");
        first.clone().await.expect("no faults");
        change("repeated").clear().increment("n", 1).await.expect("no faults");
        first.retry_of(id).await.expect("no faults");
        change("reset").increment("n", 1).await.expect("no faults");
        lasting("reset").await.expect("no faults");
        change("reset").remove("n").increment("n", 1).window(MINUTE).await.expect("no faults");
        sleep(2 * MINUTE).await;
        for key in ["repeated", "reset"] {
            expect("a later lifetime holds", quantities(&stage.clients[0], CARTS, key).await, "")?;
        }
        Ok(())
    })
}

/// A node is cut off, and adds to two carts that have expired for it. One of them was touched on
/// the other side. The node restarts, and removes an item of the other cart without the time.
///
/// # Errors
/// An expired item is back, or the touched cart expires in pieces although it was changed again.
pub fn carts_are_changed_beyond_a_cut(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut stage, bucket) = (stage(seed).await, Bucket::One.name());
        let [near, other] = [0, 1].map(|at| stage.clients[at].clone());
        for key in ["touched", "expired"] {
            near.change(bucket, key).increment("eggs", 1).ttl(MINUTE / 2).w(3).await.expect("up");
        }
        stage.isolate(0).await;
        other.get(bucket, "touched").touch(HOUR).await.expect("two nodes");
        sleep(MINUTE / 3).await;
        near.change(bucket, "touched").increment("milk", 1).await.expect("w is 1");
        let add = near.change(bucket, "expired").increment("milk", 1).increment("tea", 1);
        add.lifetime(HOUR).await.expect("w is 1");
        let seen = near.get(bucket, "expired").await.expect("r is 1").map().expect("a map");
        stage.world.stop(0).await;
        stage.world.start(0);
        near.change(bucket, "expired").remove("tea").context(&seen.context).await.expect("w is 1");
        stage.heal().await;
        expect("expired items stay so", quantities(&other, bucket, "expired").await, "milk 1")?;
        other.change(bucket, "touched").increment("tea", 1).w(3).await.expect("no faults");
        let read = other.get(bucket, "touched").await.expect("no faults");
        let expiries: Vec<_> = read.siblings.iter().map(|it| it.expires_ms).collect();
        expect(AS_A_WHOLE, format!("{expiries:?}"), "[None, None, None]")
    })
}

/// A node misses the touches of a cart and of a value. After their first lifetime it coordinates
/// writes: with an even seed while it is cut off, and otherwise with a full disk.
///
/// # Errors
/// A write is refused, or has dropped what it had not read.
pub fn writes_follow_missed_touches(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (stage, bucket) = (stage(seed).await, Bucket::One.name());
        let [sick, well] = [0, 1].map(|offset| (seed as usize + offset) % 3);
        let (near, other) = (&stage.clients[sick], &stage.clients[well]);
        let cart = other.change(bucket, "cart").increment("milk", 1).increment("tea", 2);
        cart.ttl(MINUTE).w(3).await.expect("no faults");
        for key in ["blind", "if absent"] {
            other.put(bucket, key, "old").ttl(MINUTE).w(3).await.expect("no faults");
        }
        let is_cut = seed.is_multiple_of(2);
        if is_cut {
            stage.isolate(sick).await;
        } else {
            stage.world.hosts[sick].disk.set_sickness(Some(Sickness::NearlyFull));
            stage.separate(sick, well).await;
        }
        for key in ["cart", "blind", "if absent"] {
            other.get(bucket, key).touch(HOUR).w(2).await.expect("two nodes");
        }
        let seen = other.get(bucket, "cart").await.expect("two nodes").map().expect("a map");
        sleep(MINUTE).await;
        near.change(bucket, "cart").remove("tea").context(&seen.context).await.expect("w is 1");
        if is_cut {
            let count = near.change(bucket, "cart").increment("milk", 2).lifetime(HOUR);
            let counted = count.await.expect("w is 1").quantities;
            expect("expired elements do not count", format!("{:?}", counted["milk"]), "Some(2)")?;
            near.put(bucket, "blind", "new").await.expect("w is 1");
            let claim = near.put(bucket, "if absent", "new").if_absent().await;
            expect("a condition needs a majority", format!("{}", claim.is_ok()), "false")?;
        }
        stage.world.hosts[sick].disk.set_sickness(None);
        stage.heal().await;
        let milk = if is_cut { "milk 3" } else { "milk 1" };
        expect(TOUCH_HOLDS, quantities(other, bucket, "cart").await, milk)?;
        for key in ["blind", "if absent"] {
            let read = other.get(bucket, key).r(3).await.expect("no faults");
            let is_kept = read.siblings.iter().any(|it| it.value == "old");
            expect(TOUCH_HOLDS, format!("{key}: {is_kept}"), &format!("{key}: true"))?;
        }
        Ok(())
    })
}

/// A node that is cut off takes blind puts, each after the one before has expired.
///
/// # Errors
/// Expired values count as siblings, or have no limit.
pub fn expired_values_have_their_own_limit(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (stage, bucket) = (stage(seed).await, Bucket::One.name());
        stage.isolate(0).await;
        let put = async |bytes| {
            sleep(Duration::from_millis(100)).await;
            let put = stage.clients[0].put(bucket, "k", vec![0; bytes]).timeout(MINUTE / 60);
            put.ttl(Duration::from_millis(1)).await.err().map(|error| error.code())
        };
        let mut refusals = Vec::new();
        for bytes in [[1; 120].as_slice(), &[900_000; 6]].concat() {
            refusals.extend(put(bytes).await);
        }
        let expected = format!("{:?}", [Some(FailureCode::Quorum)]);
        expect("expired values have a limit of their own", format!("{refusals:?}"), &expected)?;
        stage.heal().await;
        expect("a majority lets them go", format!("{:?}", put(1).await), "None")
    })
}

/// A login is stored on both sides of a cut, and only one copy is touched. The sides meet after the
/// other copy has expired.
///
/// # Errors
/// The session is absent.
pub fn expired_copy_meets_touched_one(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (stage, bucket) = (stage(seed).await, Bucket::One.name());
        stage.isolate(0).await;
        // Each side has the touched copy of one key, so the order of their dots does not matter.
        for (touched, key) in ["a", "b"].into_iter().enumerate() {
            for client in &stage.clients[..2] {
                let login = client.put(bucket, key, "alice").ttl(MINUTE);
                login.retry_of(PutId(1 + touched as u128)).await.expect("w is 1");
            }
            stage.clients[touched].get(bucket, key).touch(HOUR).await.expect("w is 1");
        }
        sleep(MINUTE).await;
        stage.heal().await;
        for key in ["a", "b"] {
            let read = stage.clients[2].get(bucket, key).r(3).await.expect("no faults");
            expect("an expired copy hides no live one", read.siblings.len().to_string(), "1")?;
        }
        Ok(())
    })
}
