//! What a cluster holds after a cut, another cluster can import, and both can delete.
//!
//! Each seed has buckets of its own. Its random writes go to all nodes, then to `n1` alone, then to
//! `n2` and `n3` alone. The sides merge, and the limits of some buckets are lowered.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use dynkv_client::{ChangeMap, Client, Error, Fetched, Options};
use dynkv_net::Role;
use dynkv_proto::{ChangeId, ContextToken, ELEMENTS_MAX, Element, FailureCode, Hops, Lifetime};
use dynkv_ring::Position;
use dynkv_tests::{
    cluster::{Cluster, id},
    process::{CommandOutput, command, run},
    wait::{WAIT_MAX, eventually},
};
use rand::{prelude::*, rngs::StdRng};

use crate::DYN;

const SEEDS: [u64; 3] = [1, 2, 3];

/// The buckets of a seed: their properties during the writes, and those that are set afterwards.
const BUCKETS: [(&str, &str, &str); 6] = [
    ("plain", "", ""),
    ("tight", "siblings_max=2 value_bytes_max=64", ""),
    ("lowered", "", "key_bytes_max=2 value_bytes_max=8 siblings_max=1 ttl=1h"),
    ("lww", "conflict=lww", "require_context=true"),
    ("wins", "", "require_context=true"),
    ("sliding", "", ""),
];

const KEYS: [&[u8]; 6] = [b"a", b"b", b"c", b"a long key", b"\xff\x00", b"a/b"];

/// Writes for each bucket in each of the three periods.
const WRITES: usize = 14;

/// Holds the keys that are sure to end beyond a limit, whatever the seeds draw.
const CERTAIN: &str = "certain";

pub(crate) fn buckets() -> impl Iterator<Item = (String, u64, &'static str, &'static str)> {
    let of_seed =
        |seed| BUCKETS.map(|(name, before, after)| (format!("{name}-{seed}"), seed, before, after));
    SEEDS.into_iter().flat_map(of_seed)
}

/// Runs `dyn` as an admin of `cluster`, whose nodes go on meanwhile.
pub(crate) async fn dyn_(cluster: &Cluster, dir: &Path, line: &str) -> CommandOutput {
    let file = dir.join("cluster.toml");
    cluster.file(Role::Admin).save(&file).unwrap();
    let mut command = command(DYN, dir);
    command.current_dir(dir).env("DYN_CLUSTER", file).args(line.split_whitespace());
    tokio::task::spawn_blocking(move || run(&mut command)).await.unwrap()
}

pub(crate) async fn client(cluster: &Cluster) -> Client {
    let options = Options { timeout: WAIT_MAX, ..Options::default() };
    Client::with_options(&cluster.file(Role::Admin), options).await.unwrap()
}

/// One random write. `old` is a read of the key from before the cut.
async fn write(
    client: &Client,
    (bucket, key): (&str, &'static [u8]),
    old: &Fetched,
    random: &mut StdRng,
) -> Result<(), Error> {
    let value: Vec<u8> = (0..random.random_range(0..60)).map(|_| random.random()).collect();
    let lifetimes = [Lifetime::OfBucket, Lifetime::ForMs(1), Lifetime::ForMs(86_400_000)];
    let put = client.put(bucket, key, value.clone()).lifetime(*lifetimes.choose(random).unwrap());
    let hours = Duration::from_secs(3600 * random.random_range(1..100));
    let (change, field) = (client.change(bucket, key), random.random_range(0..3).to_string());
    let change = match random.random_range(0..6) {
        0 => change.ttl(hours),
        1 => change.window(hours),
        2 => change.lifetime(Lifetime::Unlimited),
        _ => change,
    };
    let change = if random.random() { change.without_id() } else { change };
    match random.random_range(0..12) {
        10 => return client.touch(bucket, key, hours).await.map(drop),
        11 => client.count(bucket, key, random.random_range(-5..5)).await,
        0 | 1 => put.await,
        2 => put.content_type("a/b").meta("by", field).context(&old.context).await,
        3 => put.context(&client.get(bucket, key).await?.context).await,
        4 => client.delete(bucket, key).context(&old.context).await,
        5 => change.assign(field, value).await,
        6 => change.remove(field).await,
        7 | 8 => {
            change.increment(field, *[1, -1, i64::MAX, i64::MIN].choose(random).unwrap()).await
        }
        _ => with_members(change, random.random(), random.random_range(1..700)).await,
    }
    .map(drop)
}

fn with_members(change: ChangeMap, prefix: u16, count: usize) -> ChangeMap {
    let member =
        |n| Element { field: format!("{prefix}-{n}"), value: Some(Bytes::new().into()), amount: 0 };
    (0..count).map(member).fold(change, ChangeMap::element)
}

type Reads = BTreeMap<(String, &'static [u8]), Fetched>;

pub(crate) async fn read_all(client: &Client, r: u8) -> Reads {
    let certain = ["set", "mixed", "busy", "logout", "parts", "huge"]
        .map(|key| (CERTAIN.to_owned(), key.as_bytes()));
    let drawn = buckets().flat_map(|(bucket, ..)| KEYS.map(|key| (bucket.clone(), key)));
    let mut reads = Reads::new();
    for (bucket, key) in drawn.chain(certain) {
        let read = client.get(&bucket, key).r(r).pr(r).await.unwrap();
        reads.insert((bucket, key), read);
    }
    reads
}

pub(crate) async fn write_randomly(client: &Client, old: &Reads, period: u64) {
    for (number, (bucket, seed, ..)) in (0..).zip(buckets()) {
        let mut random = StdRng::seed_from_u64(seed << 16 | period << 8 | number);
        // Before the cut, most keys stay free for either kind of value.
        for _ in 0..if period == 0 { WRITES / 4 } else { WRITES } {
            let key = *KEYS.choose(&mut random).unwrap();
            let old = &old[&(bucket.clone(), key)];
            if let Err(error) = write(client, (&bucket, key), old, &mut random).await {
                use FailureCode::{Context, Invalid, MapFull, Overflow, SiblingLimit};
                let is_limit =
                    matches!(error.code(), Some(Invalid | MapFull | Overflow | SiblingLimit))
                        || error.code() == Some(Context) && bucket.starts_with("wins");
                assert!(is_limit, "{bucket} {key:?}: {error}");
            }
        }
    }
}

/// Leaves a map that remembers as many changes as two full maps together.
async fn make_busy(cluster: &Cluster, client: &Client) {
    let change = client.change(CERTAIN, "busy").insert("goes").insert("stays");
    change.w(3).await.unwrap();
    let read = client.get(CERTAIN, "busy").r(3).await.unwrap();
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let mut token = ContextToken::blind(Position::of(CERTAIN, b"busy"));
    token.context.insert(dynkv_proto::parse_dot(&read.siblings[0].dot).unwrap());
    token.context.extend((0..10_000).map(|n| ChangeId::new(now_ms, n << 48).first_dot()));
    let removal = dynkv_proto::ChangeMap {
        bucket: CERTAIN.into(),
        key: Bytes::from("busy").into(),
        id: ChangeId::new(now_ms, u128::MAX),
        covered: token.encode().into(),
        elements: Vec::new(),
        w: Some(3),
        dw: None,
        pw: None,
        timeout_ms: 60_000,
        hops: Hops(0),
    };
    let removal = dynkv_proto::EditMap::new(removal);
    cluster.connect(id("n1"), Role::Writer).await.ask(&removal, Bytes::new()).await.unwrap();
}

/// What an application sees of a key. Dots, times and tags are new after an import.
fn seen(read: &Fetched) -> impl PartialEq + use<> {
    let mut siblings: Vec<String> = (read.siblings.iter())
        .map(|it| {
            format!("{:?}", (&it.value, &it.content_type, &it.meta, it.expires_ms, &it.element))
        })
        .collect();
    siblings.sort_unstable();
    (siblings, read.concurrent_delete, read.map().ok().map(|map| map.fields))
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn merged_keys_are_imported_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, mut from) = (dir.path(), Cluster::start(3).await);
    from.set_bucket(CERTAIN, "r=1 w=1").await;
    for (bucket, _, before, _) in buckets() {
        from.set_bucket(&bucket, &format!("r=1 w=1 {before}")).await;
    }
    for seed in SEEDS {
        dyn_(&from, dir, &format!("bucket set wins-{seed} delete_wins=true")).await.ok();
        dyn_(&from, dir, &format!("bucket set sliding-{seed} ttl=1d")).await.ok();
    }
    let writer = client(&from).await;
    write_randomly(&writer, &read_all(&writer, 3).await, 0).await;
    let old = read_all(&writer, 3).await;

    for node in ["n2", "n3"] {
        from.stop(id(node)).await;
    }
    from.wait_until_missed().await;
    let writer = client(&from).await;
    write_randomly(&writer, &old, 1).await;
    with_members(writer.change(CERTAIN, "set"), 1, 600).await.unwrap();
    writer.delete(CERTAIN, "logout").await.unwrap();
    writer.count(CERTAIN, "parts", 1).ttl(Duration::from_secs(86_400)).await.unwrap();
    writer.count(CERTAIN, "huge", i64::MAX).await.unwrap();
    writer.put(CERTAIN, "mixed", "value").ttl(Duration::from_secs(86_400)).await.unwrap();

    from.stop(id("n1")).await;
    for node in ["n2", "n3"] {
        from.restart_in_place(id(node)).await;
    }
    from.wait_until_ready().await;
    let writer = client(&from).await;
    write_randomly(&writer, &old, 2).await;
    with_members(writer.change(CERTAIN, "set"), 2, 600).await.unwrap();
    writer.change(CERTAIN, "mixed").increment("milk", 2).await.unwrap();
    writer.put(CERTAIN, "logout", "edited").await.unwrap();
    writer.count(CERTAIN, "parts", 2).await.unwrap();
    writer.count(CERTAIN, "huge", i64::MAX).await.unwrap();

    from.restart_in_place(id("n1")).await;
    from.wait_until_ready().await;
    dyn_(&from, dir, &format!("bucket set {CERTAIN} r=3")).await.ok();
    for (bucket, _, _, after) in buckets() {
        dyn_(&from, dir, &format!("bucket set {bucket} r=3 {after}")).await.ok();
    }
    let reader = client(&from).await;
    make_busy(&from, &reader).await;
    let held = read_all(&reader, 3).await;
    let certain = |key: &'static str| &held[&(CERTAIN.to_owned(), key.as_bytes())];
    assert!(certain("set").siblings.len() > ELEMENTS_MAX && certain("mixed").siblings.len() == 2);
    assert!(certain("logout").concurrent_delete);
    assert_ne!(certain("parts").siblings[0].expires_ms, certain("parts").siblings[1].expires_ms);
    assert_eq!(certain("huge").map().unwrap().count(), None);

    fs::write(dir.join("export"), dyn_(&from, dir, "export").await.ok()).unwrap();
    let to = Cluster::start(3).await;
    let imported = dyn_(&to, dir, "import export --verify").await;
    // Only the summary: nothing was left out, and no bucket was changed for other clients.
    let notes = imported.stderr.lines().filter(|line| !line.ends_with("from the export"));
    assert_eq!((imported.code, notes.count()), (Some(0), 1), "{imported:?}");
    let again = dyn_(&to, dir, "import export --replace-newer").await;
    assert!(again.code == Some(0) && again.stderr.starts_with("stored 0 keys"), "{again:?}");
    let copier = client(&to).await;
    assert_eq!(copier.view().buckets(), reader.view().buckets());
    for (address, copy) in read_all(&copier, 3).await {
        assert!(seen(&copy) == seen(&held[&address]), "{address:?}: {copy:?} {:?}", held[&address]);
    }

    for ((bucket, key), copy) in read_all(&copier, 3).await {
        let deleted = copier.delete(&bucket, key).context(&copy.context).await;
        deleted.unwrap_or_else(|error| panic!("{bucket} {key:?}: {error}"));
    }
    for bucket in [CERTAIN.to_owned()].into_iter().chain(buckets().map(|(bucket, ..)| bucket)) {
        let line = format!("bucket empty {bucket} --confirm {bucket} --json");
        eventually("a run is complete", async || {
            let emptied = dyn_(&from, dir, &line).await;
            assert!(
                String::from_utf8_lossy(&emptied.stdout).contains(r#""failed":0"#),
                "{emptied:?}"
            );
            (emptied.code == Some(0)).then_some(())
        })
        .await;
    }
    for client in [&reader, &copier] {
        assert!(read_all(client, 3).await.values().all(Fetched::is_absent));
    }
}

/// The keys of [`lifetimes_and_counters_are_imported`].
const LIVING: [&str; 7] = ["old", "touched", "sliding", "parts", "counter", "logout", "swapped"];

async fn assert_same(from: &Client, to: &Client, bucket: &str) {
    for key in LIVING {
        let (held, copy) = (from.get("s", key).await.unwrap(), to.get(bucket, key).await.unwrap());
        assert!(!held.is_absent() && seen(&copy) == seen(&held), "{key}: {copy:?} {held:?}");
    }
}

/// Returns how many keys were stored, unchanged, and newer.
async fn import(cluster: &Cluster, dir: &Path, arguments: &str) -> [u64; 3] {
    let ran = dyn_(cluster, dir, &format!("import {arguments} --verify --json")).await;
    let done: serde_json::Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert!(done["refused"] == 0 && done["unknown"] == 0 && done["different"] == 0, "{ran:?}");
    ["stored", "unchanged", "newer"].map(|name| done[name].as_u64().unwrap())
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn lifetimes_and_counters_are_imported() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, mut from, to) = (dir.path(), Cluster::start(3).await, Cluster::start(3).await);
    let export = async |from: &Cluster, bucket: &str, format: u8| {
        let text = dyn_(from, dir, &format!("export {bucket}")).await.ok();
        assert!(text.starts_with(&format!(r#"{{"dynkv_export":{format},"#)), "{text}");
        fs::write(dir.join("export"), text).unwrap();
    };
    for (line, bucket, format) in [
        ("counter add a/k", "a", 2),
        ("counter add a/k --ttl 1d", "a", 3),
        ("bucket set b delete_wins=true", "b", 3),
    ] {
        dyn_(&from, dir, line).await.ok();
        export(&from, bucket, format).await;
    }
    let (source, copier) = (client(&from).await, client(&to).await);
    source.delete("s", "logout").w(3).await.unwrap();
    for line in [
        "bucket set s w=3 dw=3",
        "map add s/old x",
        "put s/logout edited --blind",
        "bucket set s ttl=1d delete_wins=true",
        "put s/touched v",
        "touch s/touched --ttl 2d",
        "put s/swapped v",
        "map increment s/sliding milk 2",
        "map increment s/sliding milk 2",
        "map add s/parts ends",
        "map add s/parts stays --ttl none",
        "counter add s/counter 5 --window 3d",
        "counter add s/counter -2 --window 3d",
    ] {
        dyn_(&from, dir, line).await.ok();
    }
    assert!(source.get("s", "logout").await.unwrap().concurrent_delete);
    export(&from, "s", 3).await;
    assert_eq!(import(&to, dir, "export").await, [7, 0, 0]);
    assert_eq!(import(&to, dir, "export").await, [0, 7, 0]);
    assert_same(&source, &copier, "s").await;

    // The export has later touches, and then the cluster has. `parts` has no expiry to prolong.
    for key in ["touched", "sliding", "parts"] {
        dyn_(&from, dir, &format!("touch s/{key} --ttl 5d")).await.ok();
    }
    export(&from, "s", 3).await;
    assert_eq!(import(&to, dir, "export").await, [2, 5, 0]);
    assert_same(&source, &copier, "s").await;
    for key in ["touched", "counter"] {
        dyn_(&to, dir, &format!("touch s/{key} --ttl 9d")).await.ok();
    }
    assert_eq!(import(&to, dir, "export").await, [0, 7, 0]);

    // A shorter life that a client has chosen stays. The busy map adds up imported increments.
    for line in ["put s/touched v --ttl 1h", "put s/logout again", "delete s/swapped"] {
        dyn_(&to, dir, line).await.ok();
    }
    copier.count("s", "swapped", 1).await.unwrap();
    for _ in 0..60 {
        copier.change("s", "sliding").increment("milk", 1).await.unwrap();
    }
    assert_eq!(import(&to, dir, "export").await[0], 0);
    assert_eq!(import(&to, dir, "export --replace-newer").await, [5, 2, 0]);
    assert_eq!(import(&to, dir, "export --replace-newer").await, [0, 7, 0]);
    for key in LIVING {
        let (held, copy) =
            (source.get("s", key).await.unwrap(), copier.get("s", key).await.unwrap());
        match key {
            "sliding" => assert_eq!(copy.map().unwrap().fields, held.map().unwrap().fields),
            _ => assert!(seen(&copy) == seen(&held), "{key}: {copy:?} {held:?}"),
        }
    }

    from.stop(id("n1")).await;
    let line = format!("export s --from {}", from.data_dir(id("n1")).display());
    let offline = dyn_(&from, dir, &line).await.stdout;
    assert!(offline.starts_with(br#"{"dynkv_export":3,"#));
    fs::write(dir.join("offline"), offline).unwrap();
    assert_eq!(import(&to, dir, "offline --bucket copy").await, [7, 0, 0]);
    assert_same(&source, &copier, "copy").await;
    for bucket in ["s", "copy"] {
        let shown = dyn_(&to, dir, &format!("bucket show {bucket}")).await.ok();
        assert!(shown.ends_with("\nttl=1d\ndelete_wins=true\n"), "{shown}");
    }
}
