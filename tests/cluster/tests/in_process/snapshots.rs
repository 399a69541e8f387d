//! Snapshots and stores leave their nodes: fetches, backups and deletions.

use std::fs;
use std::future::poll_fn;
use std::num::NonZeroUsize;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use dynkv_admin::AdminError;
use dynkv_admin::snapshots::{
    BackupOptions, FetchReport, Manifest, Progress, back_up, delete, fetch, report, take, verify,
    verify_on_nodes,
};
use dynkv_client::Client;
use dynkv_datadir::salvage::offline::NodeCopy;
use dynkv_net::Role;
use dynkv_node::storage::StorageError;
use dynkv_proto::{DeleteSnapshot, FailureCode, FetchPiece, FileSum, PIECE_BYTES, piece_checksum};
use dynkv_ring::NodeId;
use dynkv_tests::cluster::{Cluster, id};
use dynkv_tests::files::copy_folder;
use dynkv_tests::wait::eventually;
use tempfile::tempdir;

const LIMIT: Duration = Duration::from_secs(30);
const STORE: &str = "store.aside-1-1";

fn nodes() -> [NodeId; 3] {
    ["n1", "n2", "n3"].map(id)
}

/// Writes a value of three pieces, each of which depends on `byte`.
async fn fill(client: &Client, byte: u8) {
    let context = client.get("b", "large").timeout(LIMIT).await.unwrap().context;
    let value = vec![byte; 3 * PIECE_BYTES as usize];
    client.put("b", "large", value).context(&context).w(3).timeout(LIMIT).await.unwrap();
}

/// Takes a snapshot of one moment.
async fn snapshot(client: &Client, name: &str) {
    delete(client, &nodes(), name, false).await.unwrap();
    let taken = take(client, &nodes(), name, &Progress::default()).await.unwrap();
    assert!(taken.complete && taken.one_moment, "{taken:?}");
}

async fn fetch_all(client: &Client, name: &str, to: &Path) -> Result<FetchReport, AdminError> {
    fetch(client, &nodes(), name, to, &Progress::default()).await
}

async fn backup(client: &Client, to: &Path, name: Option<&str>) -> Result<FetchReport, AdminError> {
    let mut options = BackupOptions::default();
    (options.name, options.keep) = (name.map(String::from), NonZeroUsize::new(2));
    back_up(client, to, &options, &Progress::default()).await
}

fn warns(told: &FetchReport, text: &str) -> bool {
    told.warnings.iter().any(|warning| warning.contains(text))
}

fn on_node(cluster: &Cluster, name: &str, node: &str) -> PathBuf {
    cluster.data_dir(id(node)).join(format!("snapshots/{name}.{node}.snapshot"))
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> = entries.map(|name| name.into_string().unwrap()).collect();
    names.retain(|name| name != ".dyn-lock");
    names.sort();
    names
}

fn flip_a_bit(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[test]
fn file_sum_does_not_depend_on_the_pieces() {
    let content: Vec<u8> = (0..=255).collect();
    let sealed = [&content[..], &piece_checksum(&content).to_be_bytes()].concat();
    for (length, piece) in
        (0..=sealed.len()).flat_map(|length| [1, 7, 8, 9, 300].map(|it| (length, it)))
    {
        let mut sum = FileSum::default();
        sealed[..length].chunks(piece).for_each(|bytes| sum.update(bytes));
        assert_eq!(sum.checksum(), piece_checksum(&sealed[..length]));
        assert_eq!(sum.is_sealed(), length == sealed.len());
    }
}

#[tokio::test]
async fn resumed_fetch_never_mixes_two_snapshots() {
    let (cluster, to) = (Cluster::start(3).await, tempdir().unwrap());
    let (client, folder) = (cluster.client(Role::Admin).await, to.path().join("s"));
    fill(&client, 1).await;
    snapshot(&client, "s").await;
    assert!(fetch_all(&client, "s", to.path()).await.unwrap().whole_cluster);
    let ticket = client.begin_fetch(id("n1"), "s", LIMIT).await.unwrap().ticket;

    // The name gets another snapshot, and an open fetch ends.
    fill(&client, 2).await;
    snapshot(&client, "s").await;
    let piece = client.fetch_piece(id("n1"), &FetchPiece::new(ticket, 0, 1, None), LIMIT).await;
    assert_eq!(piece.unwrap_err().code(), Some(FailureCode::Invalid));

    // Complete files of the first snapshot are not replaced.
    let told = fetch_all(&client, "s", to.path()).await.unwrap();
    assert!(!told.complete && told.problem.unwrap().contains("another snapshot of this name"));
    assert!(verify(&folder, &Progress::default()).unwrap().intact);

    // An interruption has left the first snapshot's file, a part of the right one, and nothing.
    fs::rename(folder.join("manifest.json"), folder.join("manifest.partial")).unwrap();
    fs::rename(folder.join("s.n1.snapshot"), folder.join("s.n1.snapshot.partial")).unwrap();
    let right = fs::read(on_node(&cluster, "s", "n2")).unwrap();
    fs::write(folder.join("s.n2.snapshot.partial"), &right[..2 * PIECE_BYTES as usize + 9])
        .unwrap();
    for node in ["n2", "n3"] {
        fs::remove_file(folder.join(format!("s.{node}.snapshot"))).unwrap();
    }
    let unfinished = verify(&folder, &Progress::default()).unwrap_err().to_string();
    assert!(unfinished.contains("is not complete"), "{unfinished}");
    let told = fetch_all(&client, "s", to.path()).await.unwrap();
    assert!(told.whole_cluster, "{told:?}");
    assert_eq!(told.nodes[1].received_bytes, told.nodes[1].bytes - 2 * PIECE_BYTES);
    assert_eq!(
        names(&folder),
        ["manifest.json", "s.n1.snapshot", "s.n2.snapshot", "s.n3.snapshot"]
    );
    for node in ["n1", "n2", "n3"] {
        let fetched = fs::read(folder.join(format!("s.{node}.snapshot"))).unwrap();
        assert!(fetched == fs::read(on_node(&cluster, "s", node)).unwrap(), "{node}");
    }
}

#[tokio::test]
async fn damaged_or_mixed_set_is_no_backup() {
    let (cluster, to) = (Cluster::start(3).await, tempdir().unwrap());
    let (client, progress) = (cluster.client(Role::Admin).await, Progress::default());
    snapshot(&client, "s").await;
    assert!(verify_on_nodes(&client, &nodes(), "s", &progress).await.unwrap().intact);
    flip_a_bit(&on_node(&cluster, "s", "n2"));
    assert!(!verify_on_nodes(&client, &nodes(), "s", &progress).await.unwrap().intact);
    let told = fetch_all(&client, "s", to.path()).await.unwrap();
    assert!(!told.complete && told.problem.unwrap().starts_with("n2: its file is damaged"));
    assert!(!to.path().join("s/s.n2.snapshot").exists());

    // The file of n2 is taken again, at another moment.
    delete(&client, &[id("n2")], "s", false).await.unwrap();
    take(&client, &[id("n2")], "s", &progress).await.unwrap();
    let told = fetch_all(&client, "s", to.path()).await.unwrap();
    assert!(told.complete && !told.whole_cluster, "{told:?}");
    assert!(told.problem.unwrap().contains("different snapshots"));
    assert_eq!(report(&client, &nodes()).await.last_backup_ms, None);
}

#[tokio::test]
async fn backups_rotate_and_spare_other_files() {
    let (mut cluster, to) = (Cluster::start(3).await, tempdir().unwrap());
    let (client, to) = (cluster.client(Role::Admin).await, to.path());
    snapshot(&client, "by-hand").await;
    fetch_all(&client, "by-hand", to).await.unwrap();
    backup(&client, to, Some("named")).await.unwrap();
    let taken = backup(&client, to, Some("by-hand")).await.unwrap_err().to_string();
    assert!(taken.contains("choose another name"), "{taken}");
    let first = backup(&client, to, None).await.unwrap().name;
    fs::write(to.join(&first).join("notes.txt"), "mine").unwrap();

    // A backup that has lost a file does not displace a good one.
    let second = backup(&client, to, None).await.unwrap().name;
    fs::remove_file(to.join(format!("{second}/{second}.n1.snapshot"))).unwrap();
    let third = backup(&client, to, None).await.unwrap();
    assert!(third.removed.is_empty() && warns(&third, "lost files"), "{third:?}");
    let last = backup(&client, to, None).await.unwrap();
    let all = [&first[..], &third.name, &last.name, "by-hand", "named"];
    assert_eq!(names(to), all);
    assert_eq!(names(&to.join(&first)), ["notes.txt"]);
    let listed = report(&client, &nodes()).await;
    assert!(listed.snapshots.iter().all(|it| it.item.name == "by-hand"), "{listed:?}");

    // A restart keeps the time of the backup, and removes a file that a crash has left.
    cluster.stop(id("n3")).await;
    let partial = on_node(&cluster, "crashed", "n3").with_extension("partial");
    fs::write(&partial, "half").unwrap();
    // The remains of a deletion that cannot be removed do not stop the node.
    fs::write(cluster.data_dir(id("n3")).join(format!("deleting-{STORE}")), "no folder").unwrap();
    cluster.restart(id("n3")).await;
    let metric = format!("\ndynkv_backup_time_seconds {}\n", last.time_ms / 1000);
    assert!(cluster.node(id("n3")).metrics().contains(&metric));
    assert!(!partial.exists());
}

#[tokio::test]
async fn interrupted_backup_is_resumed_or_discarded() {
    let (cluster, to) = (Cluster::start(3).await, tempdir().unwrap());
    let (client, to) = (cluster.client(Role::Admin).await, to.path());
    let interrupted = async || {
        let (options, progress) = (BackupOptions::default(), Progress::default());
        let mut run = Box::pin(back_up(&client, to, &options, &progress));
        poll_fn(|context| {
            assert!(run.as_mut().poll(context).is_pending());
            let name = progress.get().0.strip_prefix("fetching ").map(String::from);
            name.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    };
    let name = interrupted().await;
    let elsewhere = backup(&client, &to.join("other"), Some("other")).await.unwrap();
    assert!(warns(&elsewhere, &format!("the nodes still keep {name}")), "{elsewhere:?}");
    let told = backup(&client, to, None).await.unwrap();
    assert!(told.name == name && warns(&told, "lacks all later writes"), "{told:?}");
    assert!(!warns(&told, "still keep"), "{told:?}");

    // The next night takes a new snapshot.
    let name = interrupted().await;
    for file in names(&to.join(&name)) {
        let yesterday = SystemTime::now() - Duration::from_secs(86_400);
        fs::File::open(to.join(&name).join(file)).unwrap().set_modified(yesterday).unwrap();
    }
    let set = client.begin_fetch(id("n1"), &name, LIMIT).await.unwrap().set;
    let told = backup(&client, to, None).await.unwrap();
    assert_ne!(Manifest::read(Path::new(&told.folder)).unwrap().nodes[0].set, set);
    assert!(told.name == name || !to.join(&name).exists());
    assert!(report(&client, &nodes()).await.snapshots.is_empty());

    // A backup that is continued late does not displace the later ones.
    let old = interrupted().await;
    let (here, away) = (to.join(&old), to.join("away"));
    fs::rename(&here, &away).unwrap();
    let mut later = Vec::new();
    for _ in 0..2 {
        let made = eventually("its name is free", async || backup(&client, to, None).await.ok());
        later.push(made.await.name);
    }
    fs::rename(&away, &here).unwrap();
    let told = backup(&client, to, Some(&old)).await.unwrap();
    assert!(told.complete && told.removed.is_empty(), "{told:?}");
    assert_eq!(names(to), [&old[..], &later[0], &later[1], "other"]);

    // A name that a node has, but did not list yet, is a refusal that a scheduler repeats.
    fs::write(on_node(&cluster, "raced", "n2"), "").unwrap();
    let raced = backup(&client, to, Some("raced")).await.unwrap_err();
    assert!(matches!(&raced, AdminError::Refused(why) if why.contains("same time")), "{raced}");
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn backup_of_empty_disks_displaces_no_other() {
    let (mut cluster, to) = (Cluster::start(3).await, tempdir().unwrap());
    let (client, to, [_, n2, n3]) = (cluster.client(Role::Admin).await, to.path(), nodes());
    for key in 0..32 {
        client.put("b", format!("k{key}"), vec![1; 64 * 1024]).w(3).timeout(LIMIT).await.unwrap();
    }
    let mut good = Vec::new();
    for _ in 0..2 {
        good.push(backup(&client, to, None).await.unwrap().name);
    }

    // One disk is lost. The limit makes its refill last for half an hour.
    for node in nodes() {
        cluster.stop(node).await;
    }
    fs::remove_dir_all(cluster.data_dir(n3)).unwrap();
    cluster.restart_in_place(n3).await;
    eventually("n3 has its limit", async || client.limit_transfers(n3, Some(1024)).await.ok())
        .await;
    for node in &nodes()[..2] {
        cluster.restart_in_place(*node).await;
    }
    let is_refilling =
        async || client.redundancy(n3, LIMIT).await.ok().filter(|it| it.is_refilling);
    eventually("n3 is being refilled", is_refilling).await;
    eventually("all nodes answer", async || {
        report(&client, &nodes()).await.unanswered.is_empty().then_some(())
    })
    .await;
    let told = eventually("a backup is made", async || backup(&client, to, None).await.ok()).await;
    assert!(told.whole_cluster && warns(&told, "n3 is being refilled"), "{told:?}");
    good.push(told.name);
    assert_eq!(names(to), good);

    // A write may have been only on the lost disk and on the absent one.
    cluster.stop(n2).await;
    let told = backup(&client, to, None).await.unwrap();
    assert!(told.finished && !told.complete, "{told:?}");
    good.push(told.name);

    // Most replicas are lost.
    for node in [id("n1"), n3] {
        cluster.stop(node).await;
    }
    [n2, n3].iter().for_each(|node| fs::remove_dir_all(cluster.data_dir(*node)).unwrap());
    for node in nodes() {
        cluster.restart_in_place(node).await;
    }
    eventually("all nodes answer, and partitions wait", async || {
        client.redundancy(id("n1"), LIMIT).await.ok().filter(|it| it.waiting > 0)?;
        report(&client, &nodes()).await.unanswered.is_empty().then_some(())
    })
    .await;
    let refused = backup(&client, to, None).await.unwrap_err().to_string();
    assert!(refused.contains("partitions wait for lost disks"), "{refused}");
    assert_eq!(names(to), good);
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn store_with_the_last_copy_is_not_deleted() {
    let (mut cluster, to) = (Cluster::start(3).await, tempdir().unwrap());
    let (client, [n1, n2, n3]) = (cluster.client(Role::Admin).await, nodes());
    cluster.stop(n1).await;
    cluster.stop(n2).await;
    client.put("b", "only-here", "v").w(1).dw(1).timeout(LIMIT).await.unwrap();
    cluster.stop(n3).await;
    let store = cluster.data_dir(n3).join(STORE);
    fs::rename(cluster.data_dir(n3).join("store"), &store).unwrap();
    for node in nodes() {
        cluster.restart(node).await;
    }
    cluster.wait_until_ready().await;
    let client = cluster.client(Role::Admin).await;
    let is_refilled =
        async || client.removal_obstacles(&[n3], LIMIT).await.is_empty().then_some(());
    eventually("the cluster lacks no copy that it knows of", is_refilled).await;
    assert!(client.get("b", "only-here").r(3).await.unwrap().is_absent());
    let refusal = async |client: &Client, force| {
        let request = DeleteSnapshot::new(STORE.into(), None, force);
        client.delete_snapshot(n3, request, LIMIT).await.err().map(|error| error.to_string())
    };

    // Neither force nor a fetch that has skipped pieces persuades the node.
    let ticket = client.begin_fetch(n3, STORE, LIMIT).await.unwrap().ticket;
    assert!(client.end_fetch(n3, ticket, LIMIT).await.is_err());
    for force in [false, true] {
        assert!(refusal(&client, force).await.unwrap().contains("may hold the last copy"));
    }
    assert!(fetch_all(&client, STORE, to.path()).await.unwrap().complete);
    assert!(report(&client, &[n3]).await.stores[0].item.fetched);

    // The node remembers the fetch, but waits for an absent member.
    cluster.stop(n3).await;
    cluster.restart(n3).await;
    cluster.wait_until_ready().await;
    let client = cluster.client(Role::Admin).await;
    cluster.stop(n1).await;
    let why = refusal(&client, false).await.unwrap();
    assert!(why.contains("n1 does not answer") && store.exists(), "{why}");
    let spare = cluster.data_dir(n3).join("store.aside-2-2");
    copy_folder(&store, &spare);
    // The store was put back into use and set aside again, so the earlier fetch does not count.
    let again = delete(&client, &[n3], "store.aside-2-2", true).await.unwrap();
    assert!(again.problem().unwrap().contains("may hold the last copy"), "{again:?}");
    assert!(fetch_all(&client, "store.aside-2-2", to.path()).await.unwrap().complete);
    let forced = delete(&client, &[n3], "store.aside-2-2", true).await.unwrap();
    assert!(forced.problem().is_none() && !spare.exists(), "{forced:?}");
    cluster.restart(n1).await;
    eventually("the store is deleted", async || {
        refusal(&client, false).await.is_none().then_some(())
    })
    .await;
    assert!(!names(&cluster.data_dir(n3)).iter().any(|name| name.contains("aside")));

    let (folder, scratch, mut keys) = (to.path().join(STORE), tempdir().unwrap(), Vec::new());
    let copy = NodeCopy::open(&folder, scratch.path()).unwrap();
    let scanned = copy.scan::<StorageError>(|_, key, _| {
        keys.push(key);
        Ok(())
    });
    assert!(scanned.unwrap() && keys == ["only-here"], "{keys:?}");
    assert!(verify(&folder, &Progress::default()).unwrap().intact);
}

#[tokio::test]
async fn names_do_not_leave_their_folders() {
    let (cluster, to, outside) = (Cluster::start(3).await, tempdir().unwrap(), tempdir().unwrap());
    let (client, n1) = (cluster.client(Role::Admin).await, id("n1"));
    let (data, secret) = (cluster.data_dir(n1), outside.path().join("secret"));
    fs::write(&secret, "0123456789").unwrap();
    snapshot(&client, "s").await;
    let paths = ["", "..", "../store", "store.aside-1/../store", "s.n1", secret.to_str().unwrap()];
    for name in paths {
        let begun = client.begin_fetch(n1, name, LIMIT).await.unwrap_err();
        let deleted =
            client.delete_snapshot(n1, DeleteSnapshot::new(name.into(), None, true), LIMIT);
        let codes = [begun.code(), deleted.await.unwrap_err().code()];
        assert_eq!(codes, [Some(FailureCode::Invalid); 2], "{name}");
        assert!(matches!(fetch_all(&client, name, to.path()).await, Err(AdminError::Invalid(_))));
    }

    // Links on a node, and its present store.
    symlink(&secret, on_node(&cluster, "link", "n1")).unwrap();
    symlink(outside.path(), data.join("store.aside-link")).unwrap();
    fs::create_dir(data.join(STORE)).unwrap();
    symlink(&secret, data.join(STORE).join("link")).unwrap();
    for name in ["link", "store.aside-link", STORE, "store"] {
        assert!(client.begin_fetch(n1, name, LIMIT).await.is_err(), "{name}");
        let deleted = delete(&client, &[n1], name, true).await.unwrap().nodes.remove(0);
        assert!(!deleted.answer.is_ok_and(|it| it.deleted), "{name}");
    }

    // The operator learns how to get rid of a store that cannot be fetched.
    fs::create_dir(data.join("store.aside-odd")).unwrap();
    fs::write(data.join("store.aside-odd/0 (copy).jnl"), "x").unwrap();
    for (name, cause) in [(STORE, "is a link"), ("store.aside-odd", "name is not allowed")] {
        let told = fetch_all(&client, name, to.path()).await.unwrap();
        assert!(warns(&told, "remove the folder there"), "{told:?}");
        assert!(told.problem.unwrap().contains(cause), "{name}");
    }

    // Links on this machine.
    let folder = to.path().join("s");
    symlink(outside.path(), &folder).unwrap();
    assert!(fetch_all(&client, "s", to.path()).await.is_err());
    fs::remove_file(&folder).unwrap();
    fetch_all(&client, "s", to.path()).await.unwrap();
    fs::remove_file(folder.join("s.n1.snapshot")).unwrap();
    symlink(&secret, folder.join("s.n1.snapshot.partial")).unwrap();
    assert!(fetch_all(&client, "s", to.path()).await.unwrap().problem.unwrap().contains("a link"));
    assert_eq!(names(outside.path()), ["secret"]);
    assert_eq!(fs::read(&secret).unwrap(), b"0123456789");

    // Paths in a manifest.
    let manifest = fs::read_to_string(folder.join("manifest.json")).unwrap();
    for (right, wrong) in
        [("s.n2.snapshot", "../s/s.n2.snapshot"), ("\"s\"", "\"../s\""), ("\"n2\"", "\"..\"")]
    {
        fs::write(folder.join("manifest.json"), manifest.replace(right, wrong)).unwrap();
        assert!(Manifest::read(&folder).unwrap_err().to_string().contains("damaged"), "{wrong}");
    }
    let mut manifest: serde_json::Value = serde_json::from_str(&manifest).unwrap();
    manifest["name"] = STORE.into();
    manifest["nodes"].as_array_mut().unwrap().truncate(1);
    manifest["nodes"][0]["files"][0]["path"] = "store/../s.n2.snapshot".into();
    fs::write(folder.join("manifest.json"), manifest.to_string()).unwrap();
    let checked = verify(&folder, &Progress::default()).unwrap().files.remove(0);
    assert!(checked.problem.unwrap().contains("no plain path"));
}

#[tokio::test]
async fn only_admins_fetch() {
    let (cluster, to) = (Cluster::start(3).await, tempdir().unwrap());
    snapshot(&cluster.client(Role::Admin).await, "s").await;
    let writer = cluster.client(Role::Writer).await;
    assert_eq!(report(&writer, &nodes()).await.snapshots.len(), 3);
    let refused = fetch_all(&writer, "s", to.path()).await.unwrap_err();
    assert!(
        matches!(&refused, AdminError::Request(_, it) if it.code() == Some(FailureCode::Forbidden))
    );
    assert!(backup(&writer, to.path(), None).await.is_err());
    assert!(names(to.path()).is_empty(), "{:?}", names(to.path()));
}
