//! The socket of a node in a development cluster. It loses or delays datagrams where they leave the
//! node, as its user wants to see.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dynkv_client::net::socket::{AsyncUdpSocket, RecvMeta, Transmit, UdpPoller, WrapSocket};
use dynkv_client::ring::NodeId;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::state::SharedState;

/// The most datagrams that wait for their delay. Further ones are lost, as at a busy router.
const LATE_MAX: usize = 4096;

/// Makes the socket of `node` follow the faults in `shared`.
pub(crate) fn wrap(shared: Arc<SharedState>, node: NodeId) -> WrapSocket {
    Box::new(move |socket| {
        let late = Arc::new(Semaphore::new(LATE_MAX));
        Arc::new(FaultySocket { socket, node, shared, late })
    })
}

#[derive(Debug)]
struct FaultySocket {
    socket: Arc<dyn AsyncUdpSocket>,
    node: NodeId,
    shared: Arc<SharedState>,
    /// Places for datagrams that wait for their delay.
    late: Arc<Semaphore>,
}

impl FaultySocket {
    /// Sends a datagram, or several of equal size, after a delay.
    fn send_late(&self, transmit: &Transmit<'_>, delay: Duration) {
        let Ok(place) = self.late.clone().try_acquire_owned() else { return };
        let socket = Arc::downgrade(&self.socket);
        let contents = transmit.contents.to_vec();
        let Transmit { destination, ecn, segment_size, src_ip, .. } = *transmit;
        tokio::spawn(async move {
            sleep(delay).await;
            if let Some(socket) = socket.upgrade() {
                let contents = &contents;
                // A datagram that finds no room is lost, as in any network.
                let _ =
                    socket.try_send(&Transmit { destination, ecn, contents, segment_size, src_ip });
            }
            drop(place);
        });
    }
}

impl AsyncUdpSocket for FaultySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match self.shared.delay_ms(self.node, transmit.destination) {
            Some(0) => self.socket.try_send(transmit),
            None => Ok(()),
            Some(delay_ms) => {
                self.send_late(transmit, Duration::from_millis(delay_ms));
                Ok(())
            }
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}
