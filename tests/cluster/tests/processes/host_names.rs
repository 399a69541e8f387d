//! Every command that takes the name of a node gets that of `db`, a host with two nodes.

use std::any::TypeId;
use std::collections::BTreeSet;

use clap::{Arg, Command};
use dynkv_net::Role;
use dynkv_ring::NodeId;
use dynkv_tests::cluster::{Cluster, id};
use dynkv_tests::process::CommandOutput;
use dynkv_tests::wait::eventually;

use crate::round_trip::dyn_;

/// How a command that takes a single node names the other one.
const LEFT_OUT: &str = "this is about the node db, without db-2";

/// For each argument: further words with which its command runs, and a part of what it then prints.
/// The lines run in this order. The host `new` has two nodes that wait to join.
const ALL_UP: &[(&str, &str, &str)] = &[
    ("status --from", "db", LEFT_OUT),
    ("merkle roots NODE", "db", LEFT_OUT),
    ("merkle diff NODE", "db n1", "db-2 and n1"),
    ("merkle diff NODE", "n1 db", "n1 and db-2"),
    ("metrics NODE", "db", LEFT_OUT),
    ("metrics --host", "db --json", "\"db-2\":"),
    ("repair stop --node", "db", LEFT_OUT),
    ("repair stop --host", "db --json", "\"db-2\""),
    ("repair status --node", "db", LEFT_OUT),
    ("repair status --host", "db", "\ndb-2 "),
    ("repair start --node", "db", LEFT_OUT),
    ("repair start --host", "db", "at db, db-2:"),
    ("verify NODE", "db", "\ndb-2 "),
    ("compact NODE", "db", "\ndb-2 "),
    ("transfers --node", "db --json", "\"db-2\""),
    ("transfers pace --node", "db fast", "\ndb-2 "),
    ("transfers limit --node", "db 8MiB", "\ndb-2 "),
    ("transfers limit --node", "new 8MiB", "\nnew-2 "),
    ("snapshot create --node", "db s", "\ndb-2 "),
    ("snapshot list --node", "db", "\ndb-2 "),
    ("snapshot verify --node", "db s --on-nodes", "2 files"),
    ("snapshot fetch --node", "db s --to . --json", "\"db-2\""),
    ("snapshot restore --node", "db s --data-dir restored", "db-2"),
    ("snapshot delete --node", "db s", "db-2 has deleted"),
    ("node removable NODE", "db --wait", "db with its 2 nodes"),
    ("cluster plan --join", "new", "new-2 joins"),
    ("cluster plan --replace", "db=new", "new-2 takes the place of db-2"),
    ("cluster plan --zone", "db=z", "db-2 is in zone z"),
    ("cluster plan --host", "db=h", "db-2 is in zone default, host h"),
    ("cluster plan --weight", "db=2", "db-2 gets weight 2"),
    ("cluster plan --leave", "db", "db-2 leaves"),
    ("cluster plan --remove", "db", "db-2 is removed"),
    ("cluster plan --accept-loss", "db --remove db", "db-2 is removed"),
    // Only the operator gives up a disk, so this command names the other missing ones.
    ("cluster accept-loss NODE", "db", "the missing disks are those of"),
];

/// The same while `db-2` is down, and hints wait for it.
const SECOND_DOWN: &[(&str, &str, &str)] = &[
    ("hints show TARGET", "db", "  db-2\n"),
    ("hints show TARGET", "db --json", LEFT_OUT),
    ("hints drain TARGET", "db", "for db-2"),
    ("hints show --fallback", "db n1", "db-2 did not answer"),
    ("hints drain --fallback", "db n1", "db-2 did not answer"),
    ("cert revoke --node", "db --force", "node db-2"),
];

/// The commands that the tables leave out.
const EXEMPT: [&str; 3] = [
    // Each node of `dyn dev` is a host of its own.
    "dev ",
    // It takes the id of a new node.
    "cert node ",
    // It refuses all changes but those of its plan. `hosts.rs` applies plans for hosts.
    "cluster apply ",
];

/// The arguments of `command` and its subcommands that take the name of a node.
fn node_arguments(command: &Command, path: &str) -> Vec<String> {
    let name = |argument: &Arg| {
        let value = match argument.get_value_names() {
            Some([first, ..]) => first.to_string(),
            _ => argument.get_id().as_str().to_uppercase(),
        };
        let takes_node = argument.get_value_parser().type_id() == TypeId::of::<NodeId>()
            || ["NODE=", "NODE[", "OLD="].iter().any(|start| value.starts_with(start));
        let name = argument.get_long().map_or(value, |long| format!("--{long}"));
        takes_node.then(|| format!("{path}{name}"))
    };
    let below = |it: &Command| node_arguments(it, &format!("{path}{} ", it.get_name()));
    let own = command.get_arguments().filter_map(name);
    own.chain(command.get_subcommands().flat_map(below)).collect()
}

#[test]
fn tables_have_each_argument_that_names_a_node() {
    let mut arguments = BTreeSet::from_iter(node_arguments(&dynkv_cli::command(), ""));
    arguments.retain(|argument| !EXEMPT.iter().any(|command| argument.starts_with(command)));
    let tried = ALL_UP.iter().chain(SECOND_DOWN).map(|(argument, ..)| argument.to_string());
    assert_eq!(arguments, BTreeSet::from_iter(tried));
}

/// The hosts `n1`, `n2`, `n3` and `db`, and `new`, which is no member.
async fn start() -> Cluster {
    let mut cluster = Cluster::unfounded(3).await;
    cluster.add("db").await;
    cluster.add("db-2").await;
    let mut create = cluster.create_request();
    for first in create.members.iter_mut().filter(|it| it.member.id.as_str().starts_with("db")) {
        first.member.host = "db".into();
    }
    cluster.node(id("n1")).create_cluster(create).await.unwrap();
    cluster.wait_until_ready().await;
    cluster.add("new").await;
    cluster.add("new-2").await;
    let knows_all = async |node: NodeId| {
        let mut file = cluster.file(Role::Reader);
        file.seeds = vec![cluster.node(node).info().address.clone()];
        let client = dynkv_client::Client::connect(&file).await.ok()?;
        (client.view().nodes().count() == cluster.running().count()).then_some(())
    };
    for node in cluster.running() {
        eventually("each node knows the new ones", || knows_all(node.id())).await;
    }
    cluster
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn name_of_a_host_covers_its_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start().await;
    let check = async |cluster: &Cluster, table: &[(&str, &str, &str)]| {
        for (argument, words, expected) in table {
            // Without the placeholder of a positional argument.
            let command = argument.trim_end_matches(char::is_uppercase);
            let ran = dyn_(cluster, dir.path(), &format!("{command} {words}")).await;
            assert!(printed(&ran).contains(expected), "{command} {words}: {ran:?}");
        }
    };
    check(&cluster, ALL_UP).await;

    let limited = dyn_(&cluster, dir.path(), "transfers limit 8MiB").await;
    assert!(limited.stderr.contains("joins later does not adopt"), "{limited:?}");

    cluster.stop(id("db-2")).await;
    cluster.wait_until_missed().await;
    let client = cluster.client(Role::Writer).await;
    for key in 0..20 {
        client.put("b", key.to_string(), "v").w(3).await.unwrap();
    }
    eventually("hints wait", async || (cluster.hints_for(id("db-2")).await > 0).then_some(()))
        .await;
    check(&cluster, SECOND_DOWN).await;
}

fn printed(ran: &CommandOutput) -> String {
    format!("{}{}", String::from_utf8_lossy(&ran.stdout), ran.stderr)
}
