//! The attempts of one request that may still be answered.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use dynkv_proto::Frame;
use dynkv_ring::NodeId;

use crate::calls::attempts::AttemptError;

/// The answer of one node.
type Answer<'a> = Pin<Box<dyn Future<Output = Result<Frame, AttemptError>> + Send + 'a>>;

/// The attempts of one request that may still be answered.
#[derive(Default)]
pub(crate) struct OpenAttempts<'a> {
    open: Vec<(u32, NodeId, Answer<'a>)>,
    /// The number of the latest attempt, also if it has ended.
    latest: u32,
    /// The number of the latest attempt that was not sent as a retry.
    first: u32,
}

/// An attempt that has ended.
pub(crate) struct Ended {
    pub(crate) node: NodeId,
    /// Whether another node was asked after this one.
    pub(crate) is_overtaken: bool,
    /// Whether it was not sent as a retry.
    pub(crate) is_first: bool,
    pub(crate) result: Result<Frame, AttemptError>,
}

impl<'a> OpenAttempts<'a> {
    pub(crate) fn push(
        &mut self,
        node: NodeId,
        is_first: bool,
        answer: impl Future<Output = Result<Frame, AttemptError>> + Send + 'a,
    ) {
        self.latest += 1;
        if is_first {
            self.first = self.latest;
        }
        self.open.push((self.latest, node, Box::pin(answer)));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether `node` still works on an attempt.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.open.iter().any(|(_, asked, _)| *asked == node)
    }

    /// Waits until an attempt ends. `None` if none is open.
    pub(crate) async fn next(&mut self) -> Option<Ended> {
        if self.open.is_empty() {
            return None;
        }
        let next = poll_fn(|context| {
            for (index, (_, _, answer)) in self.open.iter_mut().enumerate() {
                if let Poll::Ready(result) = answer.as_mut().poll(context) {
                    return Poll::Ready((index, result));
                }
            }
            Poll::Pending
        });
        let (index, result) = next.await;
        let (number, node, _) = self.open.remove(index);
        Some(Ended {
            node,
            is_overtaken: number != self.latest,
            is_first: number == self.first,
            result,
        })
    }
}
