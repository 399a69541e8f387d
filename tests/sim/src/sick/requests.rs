//! The columns for the requests of applications.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use dynkv_client::{ChangeMap, Error, Fetched, Stored};
use dynkv_proto::{FailureCode, Field, Quorum};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep_until};

use super::{
    Fault, Layout,
    probe::{Judged, Probe, expect},
    row::{CATALOG, catalog, some_item},
};

const SECOND: Duration = Duration::from_secs(1);

/// More changes than a map can remember while it waits for a member.
const MANY_CHANGES: usize = 5_100;

/// A map whose context exceeds this grows with each change. It takes minutes until it refuses one.
const CONTEXT_BYTES_MAX: usize = 8 * 1024;

/// The values of a key as text.
pub(super) fn values(read: &Fetched) -> Vec<String> {
    let mut values: Vec<String> =
        read.siblings.iter().map(|it| String::from_utf8_lossy(&it.value).into_owned()).collect();
    // A hedged put may be stored twice.
    values.dedup();
    values
}

async fn fetch(probe: &Probe, (bucket, key): &(&str, String)) -> Judged<Fetched> {
    probe.done("a get", probe.client().get(*bucket, key.clone())).await
}

/// Reads a key, and compares its value.
pub(super) async fn check(
    probe: &Probe,
    at: &(&str, String),
    value: Option<&str>,
) -> Judged<Fetched> {
    let read = fetch(probe, at).await?;
    probe.same(&at.1, values(&read), value.map(str::to_owned).into_iter().collect())?;
    Ok(read)
}

pub(super) async fn get(probe: &Probe) -> Judged {
    let round = async |number| {
        let (key, is_kept) = some_item(number);
        check(probe, &(CATALOG, key.clone()), is_kept.then_some(&key)).await.map(drop)
    };
    probe.repeat(1, round).await
}

pub(super) async fn put(probe: &Probe) -> Judged {
    const KEYS: usize = 6;
    let round = async |number: usize| {
        let at = probe.key("put", number % KEYS);
        let before = number.checked_sub(KEYS).map(|before| before.to_string());
        let read = check(probe, &at, before.as_deref()).await?;
        let put = probe.client().put(at.0, at.1, number.to_string()).context(&read.context);
        probe.done("a put", put).await.map(drop)
    };
    probe.repeat(1, round).await
}

pub(super) async fn delete(probe: &Probe) -> Judged {
    let client = probe.client();
    let round = async |number| {
        let at = probe.key("delete", number);
        probe.done("a put", client.put(at.0, at.1.clone(), "v")).await?;
        let read = check(probe, &at, Some("v")).await?;
        probe.done("a delete", client.delete(at.0, at.1.clone()).context(&read.context)).await?;
        check(probe, &at, None).await.map(drop)
    };
    probe.repeat(1, round).await
}

/// Values live for 2 s. Half of them are touched after 1 s, to live for 3 s more.
pub(super) async fn ttl(probe: &Probe) -> Judged {
    let (client, begun) = (probe.client(), Instant::now());
    // A read that ends after the earliest possible expiry may find either answer.
    let (reads, too_late) = (Cell::new(0), Cell::new(0));
    let life = async |number: usize| {
        // The lives begin further and further apart.
        sleep_until(begun + Duration::from_millis(25) * (number * number) as u32).await;
        let (at, is_touched) = (probe.key("ttl", number), number % 4 < 2);
        // A lifetime begins between the call and its answer.
        let mut lives_until = Instant::now() + 2 * SECOND;
        probe.done("a put", client.put(at.0, at.1.clone(), "v").ttl(2 * SECOND)).await?;
        let born = Instant::now();
        let check_alive = async |until: Instant| {
            let found = values(&fetch(probe, &at).await?);
            reads.set(reads.get() + 1);
            if Instant::now() < until {
                return probe.same(&at.1, found, vec!["v".into()]);
            }
            too_late.set(too_late.get() + 1);
            Ok(())
        };
        sleep_until(lives_until - SECOND).await;
        check_alive(lives_until).await?;
        let mut gone_at = born + 3 * SECOND;
        if is_touched {
            let sent = Instant::now();
            probe.done("a touch", client.touch(at.0, at.1.clone(), 3 * SECOND)).await?;
            gone_at = Instant::now() + 4 * SECOND;
            if Instant::now() < lives_until {
                lives_until = sent + 3 * SECOND;
            }
            sleep_until(lives_until - SECOND).await;
            check_alive(lives_until).await?;
        }
        sleep_until(gone_at).await;
        check(probe, &at, None).await.map(drop)
    };
    try_join_all((0..28).map(life)).await?;
    let (reads, too_late) = (reads.get(), too_late.get());
    expect(2 * too_late < reads, || format!("{too_late} of {reads} reads were too late to judge"))
}

pub(super) async fn condition(probe: &Probe) -> Judged {
    let round = async |number| {
        let at = probe.key("condition", number);
        let race = probe.clients.iter().zip(["a", "b"]).map(async |(client, value)| {
            let put = client.put(at.0, at.1.clone(), value).if_absent();
            match probe.at_most_once("a conditional put", put).await? {
                Some(Ok(_)) => Ok(Some((value, true))),
                Some(Err(error)) if error.code() == Some(FailureCode::Condition) => {
                    Ok(Some((value, false)))
                }
                Some(Err(error)) => Err(format!("{}: {error}", probe.at(&at.1, Instant::now()))),
                None => Ok(None),
            }
        });
        let outcomes = try_join_all(race).await?;
        let winners: Vec<_> = outcomes.iter().flatten().filter(|(_, has_won)| *has_won).collect();
        if outcomes.contains(&None) {
            return Ok(());
        }
        probe.same("the number of winners", winners.len(), 1)?;
        let read = check(probe, &at, Some(winners[0].0)).await?;
        let put = probe.client().put(at.0, at.1.clone(), "c").if_unchanged(&read);
        match probe.at_most_once("a conditional put", put).await? {
            Some(result) => result.map_err(|error| format!("an unchanged key: {error}"))?,
            None => return Ok(()),
        };
        check(probe, &at, Some("c")).await.map(drop)
    };
    probe.repeat(1, round).await
}

/// Whether a change that may have been sent without an id was certainly done.
pub(super) async fn changed<T>(
    probe: &Probe,
    change: impl IntoFuture<Output = Result<T, Error>>,
) -> Judged<bool> {
    let result = probe.at_most_once("a change", change).await?.transpose();
    let failed = |error| format!("{}: {error}", probe.at("a change", Instant::now()));
    Ok(result.map_err(failed)?.is_some())
}

pub(super) async fn map(probe: &Probe) -> Judged {
    const MAPS: usize = 6;
    let client = probe.client();
    let read = async |(bucket, key): &(&str, String)| {
        let read = probe.done("a get", client.get(*bucket, key.clone())).await?;
        read.map().map_err(|error| error.to_string())
    };
    let round = async |number: usize| {
        let at = probe.key("map", number % MAPS);
        let before = read(&at).await?;
        let change = client.change(at.0, at.1.clone()).context(&before.context);
        let change = before.fields.keys().fold(change, ChangeMap::remove);
        let (assigned, counted) = (format!("a{number}"), format!("c{number}"));
        if changed(probe, change.assign(&assigned, "5").increment(&counted, 2)).await? {
            let fields = read(&at).await?.fields.into_iter();
            let found = fields.map(|(name, field)| (name, field.quantity())).collect();
            probe.same(&at.1, found, vec![(assigned, Some(5)), (counted, Some(2))])?;
        }
        Ok(())
    };
    probe.repeat(1, round).await?;
    // These changes take long, so only two rows make them.
    if probe.row.quorum == Quorum::None
        && matches!(
            (probe.row.fault, probe.row.layout),
            (Fault::Killed, Layout::Unrelated) | (Fault::ClockBehind, Layout::Home)
        )
    {
        let at = probe.key("busy", 0);
        for number in 1..=MANY_CHANGES {
            probe.done("a change", client.change(at.0, at.1.clone()).increment("n", 1)).await?;
            if number.is_multiple_of(300) {
                let bytes = read(&at).await?.context.to_string().len();
                expect(bytes <= CONTEXT_BYTES_MAX, || {
                    format!(
                        "the context has {bytes} bytes after {number} changes: the map fills up"
                    )
                })?;
            }
        }
        let quantity = read(&at).await?.fields.get("n").and_then(Field::sum);
        probe.same(&at.1, quantity, Some(MANY_CHANGES as i128))?;
    }
    Ok(())
}

pub(super) async fn counter(probe: &Probe) -> Judged {
    const COUNTERS: usize = 6;
    let (client, mut bounds) = (probe.client(), [(0, 0); COUNTERS]);
    let round = async |number: usize| {
        let (bucket, key) = probe.key("counter", number % COUNTERS);
        let (least, most) = &mut bounds[number % COUNTERS];
        *least += i64::from(changed(probe, client.count(bucket, key.clone(), 1)).await?);
        *most += 1;
        let read = probe.done("a get", client.get(bucket, key.clone())).await?;
        let count = read.map().ok().and_then(|map| map.count());
        expect(count.is_some_and(|count| (*least..=*most).contains(&count)), || {
            format!("{}: {count:?}, not {least} to {most}", probe.at(&key, Instant::now()))
        })
    };
    probe.repeat(1, round).await
}

/// A rate limit holds if no two requests of a user get the same number.
pub(super) async fn limit(probe: &Probe) -> Judged {
    let round = async |number| {
        let ((bucket, key), sent) = (probe.key("limit", number), Instant::now());
        let requests = probe.clients.iter().cycle().take(4).map(async |client| {
            let add = client.count(bucket, key.clone(), 1).window(Duration::from_secs(60));
            let stored = probe.at_most_once("an addition", add).await?.transpose();
            stored.map_err(|error| format!("{}: {error}", probe.at(&key, sent)))
        });
        let stored = try_join_all(requests).await?;
        let counts: Vec<_> = stored.iter().flatten().filter_map(Stored::count).collect();
        let are_distinct = BTreeSet::from_iter(&counts).len() == stored.iter().flatten().count();
        // Clients go back to a node that has returned at different moments.
        let is_failover = probe.meets_failure(sent) || probe.row.fault == Fault::Restarting;
        expect(are_distinct || is_failover, || {
            format!("{}: the requests got the numbers {counts:?}", probe.at(&key, sent))
        })
    };
    probe.repeat(1, round).await
}

/// Lists the catalog, which must be complete.
pub(super) async fn list_catalog(probe: &Probe) -> Judged {
    list_all(probe, probe.client().list(CATALOG)).await
}

async fn list_all(probe: &Probe, mut list: dynkv_client::List) -> Judged {
    let mut keys = BTreeSet::new();
    while let Some(page) = probe.done("a page", async { list.next().await.transpose() }).await? {
        keys.extend(page.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()));
    }
    probe.same("the listing is complete", list.is_complete(), true)?;
    probe.same("wrong keys in the listing", keys.symmetric_difference(&catalog()).count(), 0)
}

pub(super) async fn list(probe: &Probe) -> Judged {
    let both_orders = async |_| {
        list_all(probe, probe.client().list(CATALOG).ordered()).await?;
        list_catalog(probe).await
    };
    probe.repeat(3, both_orders).await
}
