//! The threads among which a listener divides its connections.
//!
//! Each thread has a runtime of its own, and a connection stays on its thread. Threads that take
//! over each other's tasks would need about twice the CPU time for a request.

use std::io;
use std::sync::Arc;
use std::thread;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::{Id, JoinSet};

/// The listener's own runtime, and further threads. These end when it is dropped.
pub(crate) struct Threads(Vec<Thread>);

struct Thread {
    runtime: Handle,
    /// Each connection holds a clone.
    connections: Arc<()>,
    _stop: Option<oneshot::Sender<()>>,
}

impl Threads {
    /// Starts threads until there are `count` with the current one, or the system refuses one.
    pub(crate) fn start(count: usize) -> Threads {
        let own = Thread { runtime: Handle::current(), connections: Arc::default(), _stop: None };
        let mut threads = vec![own];
        while threads.len() < count {
            match Thread::start() {
                Ok(thread) => threads.push(thread),
                Err(error) => {
                    let started = threads.len();
                    tracing::warn!(%error, "HTTP has only {started} of its {count} threads");
                    break;
                }
            }
        }
        Threads(threads)
    }

    /// Serves `tcp` on the thread with the fewest connections. The first thread wins a tie, because
    /// it also runs the client's connections to other hosts.
    pub(crate) fn spawn<F: Future<Output = ()> + Send>(
        &self,
        tasks: &mut JoinSet<()>,
        tcp: TcpStream,
        serve: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) -> Id {
        let load = |thread: &&Thread| Arc::strong_count(&thread.connections);
        let thread = self.0.iter().min_by_key(load).unwrap_or(&self.0[0]);
        // A socket belongs to the runtime that has registered it.
        let (tcp, counted) = (tcp.into_std(), thread.connections.clone());
        let connection = async move {
            match tcp.and_then(TcpStream::from_std) {
                Ok(tcp) => serve(tcp).await,
                Err(error) => tracing::warn!(%error, "cannot accept an HTTP connection"),
            }
            drop(counted);
        };
        tasks.spawn_on(connection, &thread.runtime).id()
    }
}

impl Thread {
    fn start() -> io::Result<Thread> {
        let (started, handle) = std::sync::mpsc::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        // The runtime is made and dropped on its thread: dropping one inside another panics.
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(started.send(Err(error))),
        };
        thread::Builder::new().name("dynkv-http".into()).spawn(run)?;
        let runtime = handle.recv().map_err(io::Error::other)??;
        Ok(Thread { runtime, connections: Arc::default(), _stop: Some(stop) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn connections_are_divided_evenly() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (threads, mut tasks) = (Threads::start(3), JoinSet::new());
        let (tell, mut told) = mpsc::unbounded_channel();
        let (mut clients, mut counts) = (Vec::new(), HashMap::new());
        for _ in 0..6 {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let tell = tell.clone();
            threads.spawn(&mut tasks, listener.accept().await.unwrap().0, async move |mut tcp| {
                assert_eq!(tcp.read_u8().await.unwrap(), 7);
                tell.send(thread::current().id()).unwrap();
                assert!(tcp.read_u8().await.is_err());
            });
            client.write_u8(7).await.unwrap();
            *counts.entry(told.recv().await.unwrap()).or_insert(0) += 1;
            clients.push(client);
        }
        assert_eq!(counts.values().collect::<Vec<_>>(), [&2; 3]);
        drop(clients);
        tasks.join_all().await;
    }
}
