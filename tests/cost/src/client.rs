//! The Rust client, which reaches the nodes over QUIC and TLS.

use dynkv_client::{Client, Context};
use dynkv_sim::world::paused_runtime;
use tokio::task::JoinSet;

use crate::{IN_FLIGHT, KEYS, TIMEOUT, VALUE_BYTES, cluster, key, measure};

pub(crate) fn run() {
    let runtime = paused_runtime();
    let mut world = runtime.block_on(cluster());
    let client = runtime.block_on(world.client(TIMEOUT));
    let contexts = runtime.block_on(puts(&client, vec![None; KEYS]));
    let contexts = runtime.block_on(puts(&client, contexts));
    measure(&runtime, "client put", async { drop(puts(&client, contexts).await) });
    measure(&runtime, "client get", gets(&client));
}

/// Writes each key with the context of its last put, and returns the new contexts.
async fn puts(client: &Client, contexts: Vec<Option<Context>>) -> Vec<Option<Context>> {
    let mut workers = JoinSet::new();
    for worker in 0..IN_FLIGHT {
        let client = client.clone();
        let mine: Vec<_> =
            contexts.iter().cloned().enumerate().skip(worker).step_by(IN_FLIGHT).collect();
        workers.spawn(async move {
            let mut after = Vec::with_capacity(mine.len());
            for (at, context) in mine {
                let mut put = client.put("bench", key(at), vec![at as u8; VALUE_BYTES]);
                if let Some(context) = &context {
                    put = put.context(context);
                }
                after.push((at, Some(put.await.expect("no faults here").context)));
            }
            after
        });
    }
    let mut contexts: Vec<_> = workers.join_all().await.into_iter().flatten().collect();
    contexts.sort_by_key(|(at, _)| *at);
    contexts.into_iter().map(|(_, context)| context).collect()
}

async fn gets(client: &Client) {
    let mut workers = JoinSet::new();
    for worker in 0..IN_FLIGHT {
        let client = client.clone();
        workers.spawn(async move {
            for at in (worker..KEYS).step_by(IN_FLIGHT) {
                let fetched = client.get("bench", key(at)).await.expect("no faults here");
                assert_eq!(fetched.siblings.len(), 1);
            }
        });
    }
    workers.join_all().await;
}
