//! Keeps the clients of a restored cluster away from the cluster that the backup was made of.
//!
//! Both have the same founding and the same certificates, and a node of a rehearsal may still
//! advertise its live address. So a client checks each further address that a node tells it.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::{Class, Connection};
use dynkv_proto::{Digest, FailureCode, Frame, Past, Recoveries, View, ViewReply};
use dynkv_ring::History;

use crate::calls::attempts::AttemptError;
use crate::calls::request::read_reply;
use crate::view::ClusterView;

const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// Where a node comes from that has passed the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// From the same restore as the client's view.
    Same,
    /// It serves no data on this connection, so it is harmless, and a diagnosis can ask it why.
    Unknown,
}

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
    pub(crate) async fn check(
        &self,
        address: &str,
        connection: &Connection,
    ) -> Result<Origin, String> {
        let request = Frame::new(&View { view: self.view }, Bytes::new());
        let answer = connection.call(Class::Foreground, request, VIEW_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let reply: ViewReply = match read_reply(&answer) {
            // It has given way to hosts with another past, and serves nothing until a restart.
            Err(AttemptError::Failure(failure)) if failure.code == FailureCode::NotServing => {
                return Ok(Origin::Unknown);
            }
            reply => reply.map_err(|error| error.to_string())?,
        };
        let Some(history) = reply.history else { return Ok(Origin::Same) };
        let history = History::from_bytes(&history).map_err(|error| error.to_string())?;
        if history.founding().is_none() {
            return Ok(Origin::Unknown);
        }
        if Recoveries::fold(&history).past().agrees_with(&self.past) {
            return Ok(Origin::Same);
        }
        Err(format!(
            "{address} does not come from the same restore as the nodes that this client has used: in a rehearsal, give each node its own address in `advertise`. After another restore, start one of this client's seeds"
        ))
    }
}
