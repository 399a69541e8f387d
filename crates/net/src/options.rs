//! The options of an endpoint: limits and timeouts.

use std::sync::Arc;
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::{AckFrequencyConfig, EndpointConfig, IdleTimeout, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use ring::hmac;

use dynkv_proto::FRAME_PREFIX_BYTES;

use crate::identity::Identity;
use crate::slack::slack;
use crate::wire::Lane;

/// How many bytes a peer may send on a stream before we read them.
///
/// All connections of a node share one UDP socket, and the system may give it a buffer of only 200
/// KB. With larger windows, datagrams of large values overflow it, and small requests wait behind
/// them. The window limits a stream to 128 MB/s at a round-trip time of 1 ms. Frames may be longer,
/// because the reader takes their bytes as they arrive.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 128 * 1024;

/// The shortest time between two stateless resets. After a restart, each peer needs one.
const RESET_INTERVAL: Duration = Duration::from_millis(1);

/// Limit for [`Endpoint::set_keep_alive`](crate::Endpoint::set_keep_alive). Firewalls commonly
/// forget a UDP flow after 30 s.
const KEEP_ALIVE_MAX: Duration = Duration::from_secs(10);

/// The number of streams of a connection.
pub(crate) const STREAMS: u32 = Lane::ALL.len() as u32;

/// Limits and timeouts of an [`Endpoint`](crate::Endpoint). The defaults suit nodes and clients.
///
/// ```
/// use dynkv_net::Options;
///
/// let options = Options { connect_timeout_ms: 500, ..Options::default() };
/// assert_eq!(options.idle_timeout_ms, 3000);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The maximum length of a frame, sent or received, in bytes on the wire. Default: 64 MiB.
    pub frame_bytes_max: usize,
    /// The maximum number of requests in flight, for each class of a connection.
    ///
    /// Beyond it, the client side refuses calls with [`CallError::Busy`](crate::CallError::Busy),
    /// and the server side answers with the failure `Overloaded`. Default: 1024.
    pub in_flight_max: usize,
    /// The maximum number of bytes queued for sending, for each class of a connection.
    ///
    /// Beyond it, the client side refuses calls, and the server side reads no further requests. A
    /// single frame may be longer. Default: 64 MiB.
    pub queue_bytes_max: usize,
    /// The maximum number of bytes in the requests and answers of all connections that the
    /// endpoint serves.
    ///
    /// Beyond it, requests are refused with the failure `Overloaded`. Clients may use half of it,
    /// nodes all of it. Frames up to 4 KiB are always accepted. The windows of
    /// [wide connections](crate::Endpoint::connect_wide) may hold as much again. Default: 1 GiB.
    pub request_bytes_max: usize,
    /// The maximum number of connections that an endpoint serves. It refuses further ones.
    /// Default: 4096.
    pub connections_max: usize,
    /// How long a peer may be silent before the connection is closed, in milliseconds. Default:
    /// 3000.
    pub idle_timeout_ms: u32,
    /// How often the connecting side pings a silent peer, in milliseconds. Default: 1000.
    pub keep_alive_ms: u32,
    /// The time limit of an attempt to connect, in milliseconds. Default: 2000.
    pub connect_timeout_ms: u32,
    /// How long [`close`](crate::Endpoint::close) waits for pending answers, in milliseconds.
    /// Default: 500.
    pub drain_timeout_ms: u32,
    /// The seed of QUIC's random decisions, such as skipped packet numbers. Set it to make a
    /// simulation deterministic. Keys do not depend on it. Default: `None`, random.
    pub quic_seed: Option<u64>,
}

impl Default for Options {
    fn default() -> Options {
        let slack_ms = slack().as_millis() as u32;
        Options {
            frame_bytes_max: 64 * 1024 * 1024,
            in_flight_max: 1024,
            queue_bytes_max: 64 * 1024 * 1024,
            request_bytes_max: 1024 * 1024 * 1024,
            connections_max: 4096,
            idle_timeout_ms: 3000 + slack_ms,
            keep_alive_ms: 1000,
            connect_timeout_ms: 2000 + slack_ms,
            drain_timeout_ms: 500,
            quic_seed: None,
        }
    }
}

impl Options {
    /// The first option that is out of range, with its range.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        // The length of a frame is a u32, and a failure message must fit.
        let frames = FRAME_PREFIX_BYTES + 1024..=u32::MAX as usize;
        match self {
            o if !frames.contains(&o.frame_bytes_max) => {
                Some("frame_bytes_max must be from 1044 to 4294967295")
            }
            o if o.in_flight_max == 0 || u32::try_from(o.in_flight_max).is_err() => {
                Some("in_flight_max must be from 1 to 4294967295")
            }
            o if o.connections_max == 0 => Some("connections_max must be at least 1"),
            o if o.connect_timeout_ms == 0 => Some("connect_timeout_ms must be at least 1"),
            o if o.keep_alive_ms == 0 || o.keep_alive_ms >= o.idle_timeout_ms => {
                Some("keep_alive_ms must be at least 1 and less than idle_timeout_ms")
            }
            _ => None,
        }
    }

    /// The QUIC configuration of an endpoint.
    ///
    /// With the identity of a node, peers of an earlier process of this node learn that it has
    /// ended: they get a stateless reset (RFC 9000, section 10.3), which they accept only if its
    /// key and the connection ids are derived from the same secrets.
    pub(crate) fn endpoint(&self, node: Option<&Identity>) -> EndpointConfig {
        let mut config = EndpointConfig::default();
        if let Some(identity) = node {
            let reset = identity.derive_secret("dynkv stateless reset");
            let ids = identity.derive_secret("dynkv connection ids");
            let id_key = ids.as_ref().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
            config
                .reset_key(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, reset.as_ref())))
                .cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)))
                .min_reset_interval(RESET_INTERVAL);
        }
        config.rng_seed(self.quic_seed.map(|seed| {
            let mut wide = [0; 32];
            wide[..8].copy_from_slice(&seed.to_be_bytes());
            wide
        }));
        config
    }

    /// These options with rarer pings, and an idle timeout that is longer by the same time.
    pub(crate) fn with_keep_alive(&self, interval: Duration) -> Options {
        let keep_alive_ms = self.keep_alive_ms.max(interval.min(KEEP_ALIVE_MAX).as_millis() as u32);
        let idle_timeout_ms =
            self.idle_timeout_ms.saturating_add(keep_alive_ms - self.keep_alive_ms);
        Options { keep_alive_ms, idle_timeout_ms, ..self.clone() }
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms.into())
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.idle_timeout_ms.into())
    }

    pub(crate) fn drain_timeout(&self) -> Duration {
        Duration::from_millis(self.drain_timeout_ms.into())
    }

    /// The transport configuration for connections that the endpoint accepts.
    pub(crate) fn server_transport(&self, window: u32) -> Arc<TransportConfig> {
        let mut transport = self.transport(window);
        transport.max_concurrent_bidi_streams(STREAMS.into());
        // QUIC takes the shorter timeout of the two sides, so the connecting side decides.
        let longest = self.with_keep_alive(KEEP_ALIVE_MAX).idle_timeout_ms;
        transport.max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(longest))));
        Arc::new(transport)
    }

    /// The transport configuration for connections that the endpoint opens.
    ///
    /// Only this side sends pings. The answers tell both sides that the other one is alive.
    pub(crate) fn client_transport(&self, window: u32) -> Arc<TransportConfig> {
        let mut transport = self.transport(window);
        transport.max_concurrent_bidi_streams(0u32.into());
        transport.keep_alive_interval(Some(Duration::from_millis(self.keep_alive_ms.into())));
        Arc::new(transport)
    }

    fn transport(&self, window: u32) -> TransportConfig {
        // One acknowledgement for 25 packets instead of 2 saves 15 to 20 % of the CPU time of a
        // call.
        let mut acks = AckFrequencyConfig::default();
        acks.ack_eliciting_threshold(VarInt::from_u32(25));

        let mut transport = TransportConfig::default();
        transport
            .max_concurrent_uni_streams(0u32.into())
            .datagram_receive_buffer_size(None)
            .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(self.idle_timeout_ms))))
            .stream_receive_window(window.into())
            // The sum of the streams' windows, so that a stream whose reader has stopped does not
            // block the others.
            .receive_window((STREAMS * window).into())
            .send_window(u64::from(STREAMS * window))
            // With quinn's default of 333 ms, losing the first packet costs a second. The first
            // answer replaces this estimate.
            .initial_rtt(Duration::from_millis(100))
            .ack_frequency_config(Some(acks));
        if window > STREAM_WINDOW_BYTES {
            // With quinn's default of 12 KB, a far connection needs seconds to reach its rate.
            let mut cubic = CubicConfig::default();
            cubic.initial_window(STREAM_WINDOW_BYTES.into());
            transport.congestion_controller_factory(Arc::new(cubic));
        }
        transport
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_are_found() {
        let default = Options::default();
        assert_eq!(default.problem(), None);
        for bad in [
            Options { frame_bytes_max: 10, ..default.clone() },
            Options { in_flight_max: 0, ..default.clone() },
            Options { connections_max: 0, ..default.clone() },
            Options { connect_timeout_ms: 0, ..default.clone() },
            Options { keep_alive_ms: 0, ..default.clone() },
            Options { keep_alive_ms: default.idle_timeout_ms, ..default.clone() },
        ] {
            assert!(bad.problem().is_some(), "{bad:?}");
        }
    }
}
