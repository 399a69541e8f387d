//! Keeps the clients of a restored cluster away from the cluster that the backup was made of.
//!
//! Both have the same founding and the same certificates, and a node of a rehearsal may still
//! advertise its live address. So a client checks each further address that a node tells it.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::{Class, Connection};
use dynkv_proto::{Digest, Frame, Past, Recoveries, View, ViewReply};
use dynkv_ring::History;

use crate::calls::request::read_reply;
use crate::view::ClusterView;

const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// The latest restore in a client's view.
#[derive(Clone, Debug)]
pub(crate) struct Restore {
    view: Digest,
    past: Past,
}

impl Restore {
    /// `None` if the cluster was never restored.
    pub(crate) fn of(view: &ClusterView) -> Option<Restore> {
        let past = Recoveries::fold(view.history()).past().clone();
        (past != Past::default()).then(|| Restore { view: view.digest(), past })
    }

    /// Checks that the node at the other end of a new connection comes from this restore.
    pub(crate) async fn check(&self, address: &str, connection: &Connection) -> Result<(), String> {
        let request = Frame::new(&View { view: self.view }, Bytes::new());
        let answer = connection.call(Class::Foreground, request, VIEW_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let reply: ViewReply = read_reply(&answer).map_err(|error| error.to_string())?;
        let Some(history) = reply.history else { return Ok(()) };
        let history = History::from_bytes(&history).map_err(|error| error.to_string())?;
        if history.founding().is_none() || Recoveries::fold(&history).past().agrees_with(&self.past)
        {
            return Ok(());
        }
        Err(format!(
            "{address} does not come from the same restore as the nodes that this client has used: in a rehearsal, give each node its own address in `advertise`. After another restore, start one of this client's seeds"
        ))
    }
}
