//! Scenarios for changes that a client cannot repeat.

use std::time::Duration;

use dynkv_proto::Outcome;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::stage::{Stage, expect};
use crate::{checker::Violation, disk::Sickness, world::simulate};

/// A disk hangs under several increments, and recovers after other nodes have counted them.
///
/// # Errors
/// If an increment fails, or counts twice.
pub fn withdrawn_change_is_not_written(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let (client, disk) = (&stage.clients[0], &stage.world.hosts[seed as usize % 3].disk);
        disk.set_sickness(Some(Sickness::Hanging));
        let keys = || (0..12).map(|number| format!("k{number}"));
        let counts = keys().zip(0..).map(async |(key, number)| {
            sleep(Duration::from_millis(5) * number).await;
            client.count("views", key, 1).await.is_ok()
        });
        let done = join_all(counts).await.into_iter().filter(|is_done| *is_done).count();
        expect("a hanging disk fails no increment", done.to_string(), "12")?;
        disk.set_sickness(None);
        stage.heal().await;
        for key in keys() {
            let read = client.get("views", key).r(3).await.and_then(|read| read.map());
            expect(
                "an increment counts once",
                format!("{:?}", read.map(|it| it.count())),
                "Ok(Some(1))",
            )?;
        }
        Ok(())
    })
}

/// The coordinator of a counter is cut off from the other nodes between two increments.
///
/// # Errors
/// If an increment waits too long, or a second one is unknown.
pub fn cut_leaves_one_change_unknown(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let (client, world) = (&stage.clients[0], &stage.world);
        client.count("views", "k", 1).await.expect("no faults");
        let first = client.view().ring().replicas(dynkv_ring::Position::of("views", b"k"))[0];
        let (cut, others): (Vec<_>, Vec<_>) = world.hosts.iter().partition(|it| it.id == first);
        for other in others {
            world.network.cut(cut[0].address.ip(), other.address.ip());
            world.network.cut(other.address.ip(), cut[0].address.ip());
        }
        let mut outcomes = Vec::new();
        for _ in 0..3 {
            let sent = Instant::now();
            let outcome = client.count("views", "k", 1).await.err().map(|error| error.outcome());
            outcomes.push((outcome, sent.elapsed() <= Duration::from_millis(300)));
        }
        let right = [(Some(Outcome::Unknown), true), (None, true), (None, true)];
        expect("increments go on within 300 ms", format!("{outcomes:?}"), &format!("{right:?}"))
    })
}
