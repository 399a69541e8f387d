//! A socket that can be closed while quinn still holds it.
//!
//! quinn keeps the socket of a closed endpoint until the last handle is dropped, and until the last
//! connection has been closed for three probe timeouts. During that time the port could not be
//! bound again. So quinn gets this wrapper, and the endpoint takes the real socket out of it.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use parking_lot::{Mutex, RwLock};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

/// A poller of the real socket. It holds that socket, so it is taken out, too.
type PollerSlot = Mutex<Option<Pin<Box<dyn UdpPoller>>>>;

/// Once it is closed, it drops the datagrams that are sent, and receives none.
#[derive(Debug)]
pub(crate) struct ClosableSocket {
    open: RwLock<Option<Arc<dyn AsyncUdpSocket>>>,
    pollers: Mutex<Vec<Weak<PollerSlot>>>,
}

impl ClosableSocket {
    pub(crate) fn new(socket: Arc<dyn AsyncUdpSocket>) -> ClosableSocket {
        ClosableSocket { open: RwLock::new(Some(socket)), pollers: Mutex::default() }
    }

    /// Drops the real socket.
    pub(crate) fn close(&self) {
        self.open.write().take();
        for poller in self.pollers.lock().drain(..).filter_map(|poller| poller.upgrade()) {
            poller.lock().take();
        }
    }
}

impl AsyncUdpSocket for ClosableSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        // The lock is kept until the poller is listed, so that `close` cannot miss it.
        let open = self.open.read();
        let slot = Arc::new(Mutex::new(open.clone().map(AsyncUdpSocket::create_io_poller)));
        let mut pollers = self.pollers.lock();
        pollers.retain(|poller| poller.strong_count() > 0);
        pollers.push(Arc::downgrade(&slot));
        Box::pin(Poller(slot))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.open.read().as_ref().map_or(Ok(()), |socket| socket.try_send(transmit))
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        match &*self.open.read() {
            Some(socket) => socket.poll_recv(context, buffers, meta),
            // No waker is stored, because nothing will ever arrive.
            None => Poll::Pending,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.open.read().as_ref().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.open.read().as_ref().map_or(1, |socket| socket.max_transmit_segments())
    }

    fn max_receive_segments(&self) -> usize {
        self.open.read().as_ref().map_or(1, |socket| socket.max_receive_segments())
    }

    fn may_fragment(&self) -> bool {
        self.open.read().as_ref().is_none_or(|socket| socket.may_fragment())
    }
}

#[derive(Debug)]
struct Poller(Arc<PollerSlot>);

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self.0.lock() {
            Some(poller) => poller.as_mut().poll_writable(context),
            None => Poll::Ready(Ok(())),
        }
    }
}
