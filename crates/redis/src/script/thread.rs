//! The thread that compiles and runs all scripts of this process, one at a time.
//!
//! So a slow script delays no command but other scripts. And the compiler of Luau gets the stack
//! that it needs: it recurses for each link of a chain such as `a.b.c`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::cache::SOURCE_BYTES_MAX;
use crate::reply::{Reply, TRY_AGAIN};

/// Only the pages that a script has needed take memory.
const STACK_BYTES: usize = 4096 * SOURCE_BYTES_MAX;

type Work = Box<dyn FnOnce() + Send>;

/// Each entry belongs to a command that waits, so the limits of connections bound it.
static QUEUE: LazyLock<Sender<Work>> = LazyLock::new(|| {
    let (queue, arrivals) = channel::<Work>();
    let serve = move || arrivals.iter().for_each(|it| drop(catch_unwind(AssertUnwindSafe(it))));
    let thread = thread::Builder::new().name("dynkv-scripts".into()).stack_size(STACK_BYTES);
    // Without the thread, each script is refused.
    if let Err(error) = thread.spawn(serve) {
        tracing::error!(%error, "the thread for scripts has not started: restart the gateway");
    }
    queue
});

/// Returns the result of `work`, which must have no effect that a client could see.
pub(crate) async fn on_thread<T: Send + 'static>(
    deadline: Instant,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Reply> {
    let (result, done) = oneshot::channel();
    drop(QUEUE.send(Box::new(move || {
        if !result.is_closed() {
            drop(result.send(work()));
        }
    })));
    let text = match timeout_at(deadline, done).await {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(_)) => "the gateway has failed to run the script: see its log",
        Err(_) => "too many slow scripts wait at this gateway: repeat the command",
    };
    Err(Reply::Error(TRY_AGAIN, text.into()))
}
