//! TLS for the clients that tests write themselves.

use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};

/// The settings of a client, before it gets the certificates that it trusts.
#[expect(deprecated, reason = "it selects ring, like the product")]
pub fn client() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder()
}
