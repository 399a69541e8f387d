//! The commands of `docs/regions.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;

use dynkv_client::{Client, ClusterFile};
use dynkv_tests::limits::{self, keep_real_limits};
use dynkv_tests::process::{CommandOutput, Process, command};
use dynkv_tests::wait::eventually;
use futures_util::future::select;
use tokio::sync::oneshot;

use crate::DYN;
use crate::dev::{Home, stop};
use crate::documents::check_examples;
use crate::fleet::Fleet;
use crate::hosts::until;
use crate::survival::runtime;

const PAGE: &str = include_str!("../../../../docs/regions.md");

#[test]
#[ignore = "`.ci/run clusters`"]
fn regions_are_cut_with_real_limits() {
    keep_real_limits();
    dev_runs_two_regions();
}

#[test]
fn dev_runs_two_regions() {
    let home = Home::new();
    let mut dev = Process::start(command(DYN, &home.path("")).args(["dev", "--regions", "eu,us"]));
    dev.wait_for("region us: n4, n5, n6, gateway http://");
    check_examples(PAGE, &home.path(""), &format!("exec 2>&1; dyn() {{ '{DYN}' \"$@\"; }}"));
    assert!(home.run(&["status"]).ok().contains("6 replicas each (3 in eu, 3 in us)"));
    assert_eq!(home.json(&["ring", "show"])["members"][5]["region"], "us");
    assert!(home.run(&["cluster", "plan", "--region", "ap=typo"]).ok().contains("no member: ap"));
    let problems = || home.json(&["diag"])["problems"].as_array().unwrap().clone();
    home.run(&["bucket", "set", "loose", "quorum=none", "r=1"]).ok();
    assert!(problems().iter().any(|it| it.to_string().contains("dyn bucket set loose r=")));
    home.run(&["dev", "cut", "eu", "us"]).ok();
    let cut = "regions eu and us are cut off from each other: in eu and us, only the quorums none and local work for writes";
    until("the cut is the only warning", || {
        let all = problems();
        all[0]["problem"] == cut && all[1..].iter().all(|it| it["severity"] == "advice")
    });
    assert_eq!(home.json(&["bucket", "show", "new"])["quorum"], "local");
    home.run(&["put", "new/k", "v"]).ok();
    assert_eq!(home.run(&["get", "new/k"]).ok(), "v");
    stop(dev);
    home.run(&["dev", "--regions", "eu,asia"]).fails(2, "does not have these regions");
}

/// Runs a command in which `~` stands for the folder of the fleet.
pub(crate) fn run(fleet: &Fleet, line: &str) -> CommandOutput {
    fleet.run(&Vec::from_iter(line.replace('~', &fleet.text("")).split_whitespace()))
}

/// Applies the plan of the manual that begins with these changes, and waits for its end.
async fn apply(fleet: &Fleet, first: &str) {
    let page = PAGE.replace("\\\n", "");
    let plan = page[page.find(&format!("cluster plan {first}")).unwrap()..].lines().next().unwrap();
    let shown = run(fleet, plan).ok();
    let command = shown.rsplit("  dyn ").next().unwrap();
    run(fleet, &command.replace("NODE ...", "n4 --yes-remove n5 --yes-remove n6")).ok();
    let is_still =
        async || run(fleet, "transfers").stdout.starts_with(b"nothing moves").then_some(());
    eventually("nothing moves", is_still).await;
}

/// Writes and reads key after key, until it is stopped or a request fails.
struct Load {
    done: Arc<AtomicUsize>,
    stops: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Load {
    fn start(file: &ClusterFile, region: &str, bucket: &'static str) -> Load {
        let (done, (stops, stop)) = (Arc::<AtomicUsize>::default(), oneshot::channel());
        let (count, file) = (done.clone(), file.clone().in_region(region).unwrap());
        let work = async move {
            let client = Client::connect(&file).await.unwrap();
            loop {
                let key = count.load(SeqCst).to_string();
                client.put(bucket, key.clone(), "v").await.unwrap();
                assert!(!client.get(bucket, key.clone()).await.unwrap().is_absent());
                client.change(bucket, format!("map-{key}")).assign("f", "v").await.unwrap();
                count.fetch_add(1, SeqCst);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let until_stopped = async { drop(select(Box::pin(work), stop).await) };
        let thread = limits::spawn(|| runtime().block_on(until_stopped));
        Load { done, stops, thread }
    }

    async fn goes_on(&self) {
        let goal = self.done.load(SeqCst) + 20;
        eventually("the load goes on", async || {
            assert!(!self.thread.is_finished(), "a request has failed");
            (self.done.load(SeqCst) >= goal).then_some(())
        })
        .await;
    }

    /// Stops in the middle of a request, and returns the number of acknowledged keys.
    async fn stop(self) -> usize {
        self.goes_on().await;
        drop(self.stops);
        self.thread.join().unwrap();
        self.done.load(SeqCst)
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn cluster_grows_to_two_regions_and_loses_one() {
    let mut fleet = Fleet::stopped(6);
    run(&fleet, "cert ca --cluster fleet --dir ~ca").ok();
    (1..=6).for_each(|n| drop(run(&fleet, &format!("cert node n{n} --ca ~ca --out ~certs")).ok()));
    fleet.start_node(0);
    fleet.write_cluster_file();
    let create =
        format!("cluster create --partitions 16 --replicas 1 --member n1={}", fleet.address(0));
    run(&fleet, &create).ok();
    run(&fleet, "bucket set strict pr=1 pw=1").ok();
    run(&fleet, "put strict/early v").ok();
    let backup = run(&fleet, "snapshot backup --to ~backups --json").ok();
    run(&fleet, "cluster plan --replicas 3").fails(3, "quorum=majority");
    run(&fleet, "bucket set strict quorum=majority").ok();
    let file = ClusterFile::load(fleet.cluster_file()).unwrap();
    let strict = Load::start(&file, "eu", "strict");
    (1..3).for_each(|node| fleet.start_node(node));
    apply(&fleet, "--join n2").await;

    apply(&fleet, "--region eu").await;
    let is_set =
        async || (run(&fleet, "bucket set carts quorum=local").code == Some(0)).then_some(());
    eventually("the regions are ready", is_set).await;
    run(&fleet, "bucket set orders quorum=remote").ok();
    let local = Load::start(&file, "eu", "carts");
    (3..6).for_each(|node| fleet.start_node(node));
    apply(&fleet, "--region us").await;
    let strict = strict.stop().await;
    let remote = Load::start(&file, "us", "orders").stop().await;

    (3..6).for_each(|node| fleet.kill(node));
    local.goes_on().await;
    run(&fleet, "get strict/early").fails(3, "the quorum majority needs 4");
    let diag = run(&fleet, "diag --json");
    assert!(String::from_utf8_lossy(&diag.stdout).contains("no node of region us"), "{diag:?}");
    apply(&fleet, "--remove n4").await;
    let written = [("strict", strict), ("orders", remote), ("carts", local.stop().await)];
    let client = Client::connect(&file).await.unwrap();
    for (bucket, key) in written.into_iter().flat_map(|(it, n)| (0..n).map(move |key| (it, key))) {
        assert!(!client.get(bucket, key.to_string()).await.unwrap().siblings.is_empty(), "{key}");
    }
    run(&fleet, "put orders/next v --region eu").ok();

    (0..3).for_each(|node| fleet.kill(node));
    std::fs::remove_dir_all(fleet.path("data-n1")).unwrap();
    let backup: serde_json::Value = serde_json::from_str(&backup).unwrap();
    let folder = backup["folder"].as_str().unwrap();
    run(
        &fleet,
        &format!("snapshot restore {folder} --node n1 --data-dir ~data-n1 --whole-cluster"),
    )
    .ok();
    let address = fleet.address(0).to_owned();
    fleet.start_node_with(0, &address, &[]);
    let is_back = async || (run(&fleet, "get strict/early").stdout == b"v").then_some(());
    eventually("the backup from before the changes serves", is_back).await;
}
