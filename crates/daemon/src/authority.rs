//! The files of a certificate authority.

use std::path::{Path, PathBuf};

use dynkv_client::net::certs::{CertificateAuthority, Validity};
use dynkv_client::net::{Credential, PeerName};
use dynkv_client::ring::NodeId;

use crate::DaemonError;
use crate::files::{self, Access};

/// The files of an authority in its folder.
pub fn ca_paths(dir: &Path) -> [PathBuf; 2] {
    [dir.join("ca.pem"), dir.join("ca.key")]
}

/// Reads the authority that `dyn cert ca` wrote to `dir`.
pub fn load_ca(dir: &Path) -> Result<CertificateAuthority, DaemonError> {
    let [cert, key] = ca_paths(dir);
    if !cert.exists() {
        let below = dir.join("ca");
        let advice = if ca_paths(&below)[0].exists() {
            format!("there is one in {}", below.display())
        } else {
            "give the folder that `dyn cluster init` or `dyn cert ca` wrote, such as shop/ca. A new CA does not fit an existing cluster".into()
        };
        let dir = dir.display();
        return Err(DaemonError::Usage(format!(
            "there is no certificate authority in {dir}: {advice}"
        )));
    }
    Ok(CertificateAuthority::from_pem(&files::read_text(&cert)?, &files::read_text(&key)?)?)
}

/// Writes an authority to `dir`.
pub fn save_ca(ca: &CertificateAuthority, dir: &Path) -> Result<(), DaemonError> {
    let [cert, key] = ca_paths(dir);
    files::write(&key, ca.key_pem().as_bytes(), Access::Private)?;
    Ok(files::write(&cert, ca.cert_pem().as_bytes(), Access::Public)?)
}

/// Issues the certificates of the nodes `ids`, for the HTTPS names `hosts`. Returns the contents of
/// the file of certificates and of the file of keys.
pub fn issue_nodes(
    ca: &CertificateAuthority,
    ids: &[NodeId],
    hosts: &[String],
    validity: Validity,
) -> Result<[String; 2], DaemonError> {
    let (mut certificates, mut keys) = (String::new(), String::new());
    for id in ids {
        let issued = ca.issue_for(&PeerName::node(ca.cluster(), *id)?, hosts, validity)?;
        certificates += &issued.cert_pem;
        keys += &issued.key_pem;
    }
    Ok([certificates, keys])
}

/// The nodes in a file of certificates; none if it cannot be read.
pub fn nodes_in(certificates: &str) -> Vec<NodeId> {
    let all = Credential::read_all(certificates).unwrap_or_default();
    all.iter().filter_map(|credential| credential.name().node_id().copied()).collect()
}
