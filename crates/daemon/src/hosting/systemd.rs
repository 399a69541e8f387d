//! Tells systemd the state of the process, with the protocol of sd_notify(3).
//!
//! The crate sd-notify (0.5) reaches no abstract socket, whose name begins with `@`. It also sends
//! without a time limit, so a full socket would stop the requests of a node.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::{env, io};

use dynkv_client::ring::NodeId;
use parking_lot::Mutex;

/// The nodes of this process that have not finished their start.
static STARTING: Mutex<BTreeSet<NodeId>> = Mutex::new(BTreeSet::new());

/// The process is ready when all of `nodes` are.
pub(super) fn expect(nodes: &[NodeId]) {
    STARTING.lock().extend(nodes);
}

/// Passes on an event of a node, if systemd has started the process.
pub(super) fn tell(node: NodeId, event: &str, text: &str) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty()) else { return };
    let message = message(&mut STARTING.lock(), node, event, text);
    if let Err(error) = send(&socket, &message) {
        tracing::warn!("cannot notify systemd at {}: {error}", socket.display());
    }
}

fn message(starting: &mut BTreeSet<NodeId>, node: NodeId, event: &str, text: &str) -> String {
    // A node that waits has started, too: `dyn cluster create` follows `systemctl start`.
    let has_started = matches!(event, "serving" | "waiting" | "refusing" | "left");
    let is_last = has_started && starting.remove(&node) && starting.is_empty();
    // Each line is an assignment, and the text may quote other nodes.
    let status = text.replace(char::is_control, " ");
    format!("{}STATUS={status}", if is_last { "READY=1\n" } else { "" })
}

#[cfg(target_os = "linux")]
fn send(path: &OsStr, message: &str) -> io::Result<()> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    use std::time::Duration;

    let address = match path.as_encoded_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(path),
    }?;
    let socket = UnixDatagram::unbound()?;
    // This is the thread of the node's requests.
    socket.set_write_timeout(Some(Duration::from_secs(1)))?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(not(target_os = "linux"))]
fn send(_: &OsStr, _: &str) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_ready_once_with_its_last_node() {
        let [a, b]: [NodeId; 2] = ["a", "b"].map(|id| id.parse().unwrap());
        let starting = &mut BTreeSet::from([a, b]);
        assert_eq!(message(starting, b, "listening", "x\nREADY=1"), "STATUS=x READY=1");
        assert_eq!(message(starting, a, "serving", "x"), "STATUS=x");
        assert_eq!(message(starting, b, "waiting", "x"), "READY=1\nSTATUS=x");
        assert_eq!(message(starting, b, "serving", "x"), "STATUS=x");
    }
}
