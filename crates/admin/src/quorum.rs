//! The quorum that a user has chosen for writes.

/// Applies the fields `w`, `dw` and `pw` of `$quorum`, each an `Option<u8>`, to any kind of write.
#[macro_export]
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
