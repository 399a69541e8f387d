//! Linux namespaces for tests: separate file systems, or a network for each node with links that
//! can be cut.
//!
//! ```text
//! node 1: eth0 10.77.0.1 ---- port1 \
//! node 2: eth0 10.77.0.2 ---- port2 -- bridge 10.77.0.254: the test, in its own namespace
//! node 3: eth0 10.77.0.3 ---- port3 /
//! ```
//!
//! The namespaces have no names, so they vanish with their processes, even if the test is killed.

use std::process::{Command, Stdio};

use dynkv_tests::process::{Process, run};

/// Set for a test that runs in its namespace.
const INSIDE: &str = "DYNKV_TEST_NAMESPACE";

/// Lifetime of a namespace whose test was killed, in seconds.
const HOLD_S: &str = "1800";

/// What a test has for itself.
pub(crate) enum Isolation {
    /// Network namespaces.
    Networks,
    /// A mount namespace.
    FileSystems,
    /// Network namespaces and a mount namespace.
    Both,
}

impl Isolation {
    fn flag(&self) -> &'static str {
        match self {
            Isolation::Networks => "--net",
            Isolation::FileSystems => "--mount",
            Isolation::Both => "-nm",
        }
    }

    /// A harmless command that fails if the namespaces do not work.
    fn probe(&self) -> &'static str {
        match self {
            Isolation::Networks => {
                "ip link add bridge type bridge && ip link add port type veth peer name eth0 && nsenter --version"
            }
            Isolation::FileSystems | Isolation::Both => "mount -t tmpfs -o size=64k tmpfs /mnt",
        }
    }
}

/// Runs the calling test again in a new namespace. Returns `true` in that run, and the test
/// continues.
///
/// If there are no namespaces, prints the reason and skips the test.
///
/// # Panics
/// If the test fails in the namespace.
pub(crate) fn run_isolated(test: &str, own: Isolation) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    // Without privileges, only a namespace with its own root user works. It is the second choice,
    // because that user may not mount a disk.
    let mut reason = String::new();
    for flags in [&[own.flag()][..], &["--map-root-user", own.flag()]] {
        let probe = Command::new("unshare")
            .args(flags)
            .args(["sh", "-c", own.probe()])
            .stdin(Stdio::null())
            .output();
        match probe {
            Ok(probe) if probe.status.success() => {
                let this = std::env::current_exe().expect("this program has a path");
                let mut again = Command::new("unshare");
                again
                    .args(flags)
                    .arg(this)
                    .args(["--include-ignored", "--exact", test])
                    .env(INSIDE, "1");
                // The harness captures the output of the test. Only a skip goes to stderr.
                again.stdin(Stdio::null()).stderr(Stdio::inherit());
                let again = again.output().expect("it has just been started");
                let told = String::from_utf8_lossy(&again.stdout);
                // A wrong name would select no test, and succeed.
                assert!(again.status.success() && told.contains(" 1 passed"), "{told}");
                return false;
            }
            Ok(probe) => reason = String::from_utf8_lossy(&probe.stderr).trim().replace('\n', "; "),
            Err(error) => reason = format!("unshare: {error}"),
        }
    }
    dynkv_tests::skip(&format!("there are no namespaces here: {reason}"));
    false
}

/// The network of a node.
pub(crate) struct Namespace {
    number: usize,
    /// This process keeps the namespace alive.
    _holder: Process,
    path: String,
}

/// Creates `count` namespaces and connects them by a bridge in the namespace of the test.
pub(crate) fn create(count: usize) -> Vec<Namespace> {
    ip("link set lo up");
    ip("link add bridge type bridge");
    ip("address add 10.77.0.254/24 dev bridge");
    ip("link set bridge up");
    (1..=count).map(Namespace::create).collect()
}

impl Namespace {
    fn create(number: usize) -> Namespace {
        // `exec` keeps the process id.
        let hold = format!("ip link set lo up && echo $$ && exec sleep {HOLD_S}");
        let mut holder = Process::start(Command::new("unshare").args(["--net", "sh", "-c", &hold]));
        let pid = holder.wait_for("");
        ip(&format!("link add port{number} type veth peer name eth0 netns {pid}"));
        ip(&format!("link set port{number} master bridge up"));
        let namespace = Namespace { number, _holder: holder, path: format!("/proc/{pid}/ns/net") };
        namespace.ip(&format!("address add {}/24 dev eth0", namespace.address()));
        namespace.ip("link set eth0 up");
        namespace
    }

    fn address(&self) -> String {
        format!("10.77.0.{}", self.number)
    }

    /// The listen address of a node in this namespace.
    pub(crate) fn listen(&self) -> String {
        format!("{}:0", self.address())
    }

    /// The same command, run in this namespace.
    pub(crate) fn enter(&self, command: &Command) -> Command {
        let mut entered = Command::new("nsenter");
        entered
            .arg(format!("--net={}", self.path))
            .arg(command.get_program())
            .args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => entered.env(name, value),
                None => entered.env_remove(name),
            };
        }
        entered
    }

    /// Takes the link down.
    pub(crate) fn unplug(&self) {
        ip(&format!("link set port{} down", self.number));
    }

    /// Brings the link up.
    pub(crate) fn plug(&self) {
        ip(&format!("link set port{} up", self.number));
    }

    /// Drops everything that this node sends to `other`, but not the other direction.
    pub(crate) fn lose_to(&self, other: &Namespace) {
        // An unused hardware address works without a packet filter.
        self.ip(&format!(
            "neighbour replace {} lladdr 02:00:00:00:00:99 dev eth0 nud permanent",
            other.address()
        ));
    }

    /// Takes back [`lose_to`](Namespace::lose_to).
    pub(crate) fn restore_to(&self, other: &Namespace) {
        self.ip(&format!("neighbour delete {} dev eth0", other.address()));
    }

    fn ip(&self, args: &str) {
        let mut command = Command::new("ip");
        command.args(args.split(' '));
        run(&mut self.enter(&command)).ok();
    }
}

/// Runs `ip` in the namespace of the test.
pub(crate) fn ip(args: &str) {
    run(Command::new("ip").args(args.split(' '))).ok();
}
