//! Nodes in control groups with little memory.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::fleet::Fleet;

/// The documented minimum for values of 1 MB.
const MEMORY_BYTES: u64 = 256 * 1024 * 1024;

/// A control group with a memory limit. It is removed when this is dropped.
pub(crate) struct MemoryGroup(PathBuf);

impl MemoryGroup {
    /// Creates a control group of version 2 or 1. `None` if this process may not.
    fn create(name: &str) -> Option<MemoryGroup> {
        let root = Path::new("/sys/fs/cgroup");
        let limits =
            [(root.to_owned(), "memory.max"), (root.join("memory"), "memory.limit_in_bytes")];
        limits.into_iter().find_map(|(parent, limit)| {
            let group = MemoryGroup(parent.join(format!("dynkv-{}-{name}", std::process::id())));
            fs::create_dir(&group.0).ok()?;
            // The file exists only where the kernel manages memory in this hierarchy.
            let file = group.0.join(limit);
            (file.exists() && fs::write(file, MEMORY_BYTES.to_string()).is_ok()).then_some(group)
        })
    }

    /// The command that starts `command` in this group.
    pub(crate) fn enter(&self, command: &Command) -> Command {
        let mut inside = Command::new("sh");
        inside.args(["-c", "echo $$ > \"$0\" && exec \"$@\""]).arg(self.0.join("cgroup.procs"));
        inside.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => inside.env(name, value),
                None => inside.env_remove(name),
            };
        }
        if let Some(folder) = command.get_current_dir() {
            inside.current_dir(folder);
        }
        inside
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // Fails if a process is left in it.
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn nodes_survive_large_values_with_little_memory() {
    let groups: Option<Vec<_>> = ["n1", "n2", "n3"].into_iter().map(MemoryGroup::create).collect();
    let Some(groups) = groups else {
        dynkv_tests::skip("this process may not create control groups with a memory limit");
        return;
    };
    let mut fleet = Fleet::start_in_groups(groups);
    let bench = "bench --value-bytes 1000000 --keys 150 --in-flight 64 --phases load --json";
    let result = fleet.run(&bench.split(' ').collect::<Vec<_>>());
    for node in 0..3 {
        assert!(fleet.process(node).is_running(), "n{} was killed: {result:?}", node + 1);
    }
    fleet.run(&["put", "after/overload", "x"]).ok();
    let metrics = fleet.run(&["metrics", "n1"]).ok();
    let limit = format!("dynkv_request_bytes_max {}", MEMORY_BYTES / 8);
    assert!(metrics.contains(&limit), "{metrics}");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn memory_engine_is_refilled_after_each_start() {
    let mut fleet = Fleet::start();
    fleet.in_memory.push("n3");
    for key in ["first", "second"] {
        fleet.run(&["put", key, key, "--timeout", "30s"]).ok();
        fleet.kill(2);
        fleet.start_node(2);
        fleet.process(2).wait_for("serving");
        fleet.run(&["node", "removable", "n1", "--wait"]).ok();
    }
    fleet.write_cluster_file();
    (0..2).for_each(|node| fleet.kill(node));
    for key in ["first", "second"] {
        assert_eq!(fleet.run(&["get", key, "-r", "1", "--timeout", "30s"]).ok(), key);
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn full_store_does_not_hold_up_a_refill() {
    let mut fleet = Fleet::start();
    fleet.in_memory.push("n3");
    // 47 values take more than nine tenths of 64 MiB in memory, and less than all of it.
    fs::create_dir(fleet.path("large")).unwrap();
    for key in 0..47 {
        fs::write(fleet.path(&format!("large/{key}")), vec![7; 1 << 20]).unwrap();
    }
    // So the values also come as hints, the last of them when the store is full.
    fleet.kill(2);
    fleet.run(&["import", &fleet.text("large"), "--bucket", "large"]).ok();
    fleet.start_node_with(2, "127.0.0.1:0", &["--memory-bytes", "134217728"]);
    fleet.process(2).wait_for("serving");
    fleet.write_cluster_file();
    fleet.run(&["node", "removable", "n1", "--wait"]).ok();
    let diagnosis = String::from_utf8(fleet.run(&["diag"]).stdout).unwrap();
    assert!(diagnosis.contains("with more --memory-bytes"), "{diagnosis}");
}
