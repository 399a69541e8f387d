//! Messages about the credentials of clients that are in use and end soon.

use crate::array::{array, message};

array! {
    /// A certificate or a token of a client.
    #[derive(Default, PartialOrd, Ord)]
    pub ExpiringCredential {
        /// When it expires, in seconds since 1970.
        expiry_s: u64,
        /// When it was issued.
        issued_s: u64,
        /// Its holder and its rights, as the URI in the credential.
        name: String,
        /// Whether it is a token and not a certificate.
        is_token: bool,
    }
}

message! {
    /// Asks a node for the credentials in use that end soon.
    #[derive(Default)]
    EXPIRING, Expiring => ExpiringReply {
        /// Those that callers of the sender use. The node adds them to its own for 30 s.
        used: Vec<ExpiringCredential>,
    }
}

message! {
    /// The credentials in use that end soon, the earliest first.
    #[derive(Default)]
    EXPIRING_REPLY, ExpiringReply {
        /// Empty unless the sender may inspect the cluster.
        used: Vec<ExpiringCredential>,
    }
}
