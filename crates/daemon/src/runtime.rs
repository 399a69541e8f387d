//! The runtime of a command or of a node.

use std::pin::Pin;

use tokio::runtime;

use crate::DaemonError;

/// Runs `future` on a current-thread runtime, the cheapest kind for a command that mostly waits.
pub fn block_on<T>(future: impl Future<Output = T>) -> Result<T, DaemonError> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        DaemonError::Refused(format!(
            "cannot start ({error}): raise the limits on processes and open files"
        ))
    })?;
    // Boxed, so that the runtime's loop is compiled once and not for each command.
    let future: Pin<Box<dyn Future<Output = T>>> = Box::pin(future);
    let outcome = runtime.block_on(future);
    // Without waiting for a name server that does not answer.
    runtime.shutdown_background();
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn command_ends_while_a_name_is_looked_up() {
        let (answer, answered) = mpsc::channel();
        let (begin, begun) = oneshot::channel();
        let ended = block_on(async {
            // The runtime looks up names on such threads.
            drop(tokio::task::spawn_blocking(move || {
                begin.send(()).unwrap();
                answered.recv_timeout(Duration::from_secs(20))
            }));
            begun.await.unwrap();
        });
        assert!(ended.is_ok());
        answer.send(()).expect("the lookup still waits for its answer");
    }
}
