//! Finds out whether a node reacts at all, before a request depends on it.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::{Class, Connection, SilenceWatch};
use dynkv_proto::{Clock, Frame};

const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the node at the other end answers a request that costs it nothing within the time
/// after which it would count as silent. A refusal is an answer, too.
pub(crate) async fn reacts(connection: &Connection) -> bool {
    let mut watch = SilenceWatch::new(connection);
    let ping = Frame::new(&Clock { partition: 0 }, Bytes::new());
    tokio::select! {
        biased;
        answer = connection.call(Class::Foreground, ping, PING_TIMEOUT) => answer.is_ok(),
        _ = watch.check() => false,
    }
}
