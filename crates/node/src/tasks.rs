//! Tasks whose log lines name their node, because a process may run several.

use tokio::task::JoinHandle;
use tracing::Instrument;

/// Starts a task in the span of its caller, which names the node.
pub(crate) fn spawn<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(task.in_current_span())
}
