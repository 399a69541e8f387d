//! Exit codes.

use std::process::ExitCode;

/// How a command ended. The numbers are part of the interface: scripts depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Ok = 0,
    /// The key, bucket or node does not exist.
    NotFound = 1,
    /// An argument, a file or a token is invalid.
    Usage = 2,
    /// Refused or failed; certainly nothing was done.
    Refused = 3,
    /// The key has siblings, so there is no single value to print.
    Siblings = 4,
    /// Perhaps done, or the answer is incomplete.
    Unknown = 5,
    /// No node was reached.
    Connect = 6,
    /// `dyn diag` has found problems.
    Problems = 7,
    /// The condition of a write does not hold; certainly nothing was done.
    Condition = 8,
    /// Stopped by Ctrl-C. Shells expect this number.
    Interrupted = 130,
}

/// The end of the help page.
pub(crate) const HELP: &str = "\
Exit codes:
  0    done
  1    not found
  2    invalid argument, file, certificate or context
  3    refused or failed; certainly nothing was done
  4    the key has siblings
  5    unknown: perhaps done, or the answer is incomplete
  6    no connection to the cluster
  7    the cluster has problems (diag)
  8    the condition of --if-absent or --if-tag does not hold; nothing was done
  130  interrupted

Environment:
  DYN_CLUSTER  the cluster file, like --cluster
  DYN_LOG      what to log to stderr, for example debug or dynkv_node=debug
  NO_COLOR     if set, no colours";

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::Exit::*;

    #[test]
    fn codes_keep_their_numbers() {
        let all = [
            Ok,
            NotFound,
            Usage,
            Refused,
            Siblings,
            Unknown,
            Connect,
            Problems,
            Condition,
            Interrupted,
        ];
        assert_eq!(all.map(|exit| exit as u8), [0, 1, 2, 3, 4, 5, 6, 7, 8, 130]);
    }
}
