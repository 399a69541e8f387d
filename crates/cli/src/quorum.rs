//! The quorum options of commands that write.

use clap::Args;

/// How many nodes must acknowledge a write.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WriteQuorum {
    /// How many nodes must acknowledge [default: the bucket's]
    #[arg(short, value_name = "N", help_heading = "Quorum")]
    pub(crate) w: Option<u8>,
    /// How many of them must have it on disk [default: the bucket's]
    #[arg(long, value_name = "N", help_heading = "Quorum")]
    pub(crate) dw: Option<u8>,
    /// How many of them must be home replicas [default: the bucket's]
    #[arg(long, value_name = "N", help_heading = "Quorum")]
    pub(crate) pw: Option<u8>,
}

/// Applies [`WriteQuorum`] to a put or a delete.
macro_rules! with_quorum {
    ($write:expr, $quorum:expr) => {{
        let (mut write, quorum) = ($write, $quorum);
        if let Some(w) = quorum.w {
            write = write.w(w);
        }
        if let Some(dw) = quorum.dw {
            write = write.dw(dw);
        }
        if let Some(pw) = quorum.pw {
            write = write.pw(pw);
        }
        write
    }};
}
pub(crate) use with_quorum;
