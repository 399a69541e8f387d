//! Warns before the certificates of this node expire.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dynkv_net::Identity;
use dynkv_proto::{Warning, WarningKind};

const DAY_S: u64 = 24 * 60 * 60;

/// For how many days before the end an operator is warned.
const WARNING_DAYS: u64 = 30;

/// When a certificate expires, in seconds since 1970.
pub(crate) fn expiry_s(not_after: SystemTime) -> u64 {
    not_after.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs()
}

/// Warnings for operators about the certificates of `identity`. The text changes once a day.
pub(crate) fn expiry_warnings(identity: &Identity, now_ms: u64) -> Vec<Warning> {
    let now_s = now_ms / 1000;
    let own = expiry_warning("its certificate", expiry_s(identity.not_after()), now_s);
    let ca = expiry_warning("the CA of its certificate", expiry_s(identity.ca_not_after()), now_s);
    let own = own.map(|text| Warning::new(WarningKind::Certificate, text));
    own.into_iter().chain(ca.map(|text| Warning::new(WarningKind::Ca, text))).collect()
}

fn expiry_warning(what: &str, expiry_s: u64, now_s: u64) -> Option<String> {
    let Some(left_s) = expiry_s.checked_sub(now_s) else {
        return Some(format!("{what} has expired: replace it"));
    };
    match left_s / DAY_S {
        WARNING_DAYS.. => None,
        0 => Some(format!("{what} expires in less than a day: replace it")),
        1 => Some(format!("{what} expires in 1 day: replace it")),
        days => Some(format!("{what} expires in {days} days: replace it")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_announced_for_thirty_days() {
        let warning = |left_s: i64| {
            let expiry_s = 10_000_000_u64.saturating_add_signed(left_s);
            expiry_warning("it", expiry_s, 10_000_000)
        };
        let day_s = DAY_S as i64;
        assert_eq!(warning(30 * day_s), None);
        assert_eq!(warning(30 * day_s - 1).unwrap(), "it expires in 29 days: replace it");
        assert_eq!(warning(day_s).unwrap(), "it expires in 1 day: replace it");
        assert_eq!(warning(0).unwrap(), "it expires in less than a day: replace it");
        assert_eq!(warning(-1).unwrap(), "it has expired: replace it");
    }
}
