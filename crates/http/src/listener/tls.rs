//! The certificates of a listener, and its TLS handshakes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynkv_client::net::https::TokenVerifier;
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{error::Elapsed, timeout};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::access::Tokens;
use crate::gateway::Gateway;

/// The first byte of a TLS connection.
pub(crate) const TLS_HANDSHAKE: u8 = 0x16;

/// The time for a TLS handshake.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);

/// What an HTTPS listener presents and accepts. Clones share it.
#[derive(Clone)]
pub struct Certificates {
    pub(crate) tls: Arc<RwLock<Arc<ServerConfig>>>,
    pub(crate) tokens: Arc<RwLock<Tokens>>,
}

impl Certificates {
    /// Uses `tls` for all further connections and `tokens` for all further requests. The listener
    /// goes on accepting, and open connections stay.
    pub fn replace(&self, tls: Arc<ServerConfig>, tokens: TokenVerifier) {
        *self.tls.write() = tls;
        *self.tokens.write() = Tokens::new(tokens);
    }

    /// Answers the handshake of a client that `begins` with one. Another client gets the `refusal`.
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        gateway: &Gateway,
        mut socket: S,
        begins: Result<io::Result<bool>, Elapsed>,
        refusal: impl FnOnce() -> String,
    ) -> Option<TlsStream<S>> {
        let acceptor = TlsAcceptor::from(self.tls.read().clone());
        let handshake = async move {
            if !begins?? {
                socket.write_all(refusal().as_bytes()).await?;
                socket.shutdown().await?;
                return Err(io::Error::other("the client does not use TLS"));
            }
            acceptor.accept(socket).await
        };
        let reason = match timeout(HANDSHAKE_TIME, handshake).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it took too long".into(),
        };
        gateway.0.metrics.handshakes_failed.inc();
        tracing::debug!(%reason, "a TLS handshake has failed");
        None
    }
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}
