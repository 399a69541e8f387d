//! Members and their addresses as text.

use std::net::IpAddr;
use std::str::FromStr;

use dynkv_client::ring::{InvalidMember, InvalidNodeId, Member, NodeId};
use thiserror::Error;

/// A member and its address: `n1=HOST:PORT[,zone=Z][,host=H][,weight=W]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSpec {
    /// The member.
    pub member: Member,
    /// `HOST:PORT`
    pub address: String,
}

/// Why a text is not a member.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum MemberError {
    #[error("'{text}' is not a member: write ID=HOST:PORT[,zone=ZONE][,host=HOST][,weight=1..100]")]
    Shape { text: String },
    #[error("'{text}' is not a member: {source}")]
    Id { text: String, source: InvalidNodeId },
    #[error(
        "'{address}' is not an address: write HOST:PORT, for example 10.0.0.1:7401 or [::1]:7401"
    )]
    Address { address: String },
    #[error(
        "'{option}' is not an option of a member: use zone=ZONE, host=HOST or weight=1..100, each once; a whole host also takes cores=C"
    )]
    Option { option: String },
    #[error("{id}: {source}")]
    Invalid { id: NodeId, source: InvalidMember },
}

impl FromStr for MemberSpec {
    type Err = MemberError;

    fn from_str(text: &str) -> Result<MemberSpec, MemberError> {
        let (id, rest) =
            text.split_once('=').ok_or_else(|| MemberError::Shape { text: text.into() })?;
        let id =
            NodeId::try_from(id).map_err(|source| MemberError::Id { text: text.into(), source })?;
        let mut parts = rest.split(',');
        // `split` returns at least one part.
        let address = check_address(parts.next().unwrap_or_default())?;
        let mut member = Member::new(id);
        let mut seen = Vec::new();
        for option in parts {
            let wrong = || MemberError::Option { option: option.into() };
            let (name, value) = option.split_once('=').ok_or_else(wrong)?;
            if seen.contains(&name) || value.is_empty() {
                return Err(wrong());
            }
            seen.push(name);
            member = match name {
                "zone" => member.with_zone(value),
                "host" => member.with_host(value),
                "weight" => member.with_weight(value.parse().map_err(|_| wrong())?),
                _ => return Err(wrong()),
            };
        }
        member.validate().map_err(|source| MemberError::Invalid { id, source })?;
        Ok(MemberSpec { member, address })
    }
}

/// Checks that `address` has the form `HOST:PORT`. Names are not resolved.
pub fn check_address(address: &str) -> Result<String, MemberError> {
    let wrong = || MemberError::Address { address: address.into() };
    let (host, port) = address.rsplit_once(':').ok_or_else(wrong)?;
    let bare_ipv6 = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    let odd = host.is_empty() || host.contains(|c: char| c.is_whitespace() || c == '/' || c == '=');
    match port.parse::<u16>() {
        Ok(1..) if !odd && !bare_ipv6 => Ok(address.into()),
        _ => Err(wrong()),
    }
}

/// The host and the port of an address that [`check_address`] accepts.
pub fn split_address(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host, port.parse().unwrap_or_default())
}

/// The name of the host that nodes at this address share by default. Empty for addresses of this
/// machine only, where clusters run for trying out.
pub fn shared_host(address: &str) -> &str {
    let (host, _) = split_address(address);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let is_local = host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback());
    if is_local || host.len() > Member::MAX_DOMAIN_LEN { "" } else { host }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, address: &str, member: Member) {
        assert_eq!(text.parse(), Ok(MemberSpec { member, address: address.into() }), "{text}");
    }

    #[test]
    fn members_with_and_without_options() {
        let n1 = || Member::new("n1".parse().unwrap());
        check("n1=10.0.0.1:7401", "10.0.0.1:7401", n1());
        check("n1=db-1.example:7401,zone=eu-a", "db-1.example:7401", n1().with_zone("eu-a"));
        check(
            "n1=[::1]:7401,weight=3,host=rack 7,zone=b",
            "[::1]:7401",
            n1().with_weight(3).with_host("rack 7").with_zone("b"),
        );
    }

    #[test]
    fn errors_name_the_wrong_part() {
        let error = |text: &str| text.parse::<MemberSpec>().unwrap_err();
        assert!(matches!(error("n1"), MemberError::Shape { .. }));
        assert!(matches!(error("10.0.0.1:7401"), MemberError::Shape { .. }));
        assert!(matches!(error("N1=h:1"), MemberError::Id { .. }));
        assert!(matches!(error("=h:1"), MemberError::Id { .. }));
        for address in
            ["", "h", "h:", ":7401", "h:0", "h:65536", "h:x", "::1:7401", "h /:1", "h:7401 "]
        {
            assert!(
                matches!(error(&format!("n1={address}")), MemberError::Address { .. }),
                "{address}"
            );
        }
        for option in [
            "",
            "zone",
            "zone=",
            "color=red",
            "weight=x",
            "weight=-1",
            "zone=a,zone=b",
            "weight=1,",
        ] {
            assert!(
                matches!(error(&format!("n1=h:1,{option}")), MemberError::Option { .. }),
                "{option}"
            );
        }
        for option in
            ["weight=0".to_owned(), "weight=101".into(), format!("zone={}", "z".repeat(65))]
        {
            assert!(
                matches!(error(&format!("n1=h:1,{option}")), MemberError::Invalid { .. }),
                "{option}"
            );
        }
    }
}
