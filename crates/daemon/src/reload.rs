//! Reloads the certificates and the log filter of a running node.

use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use clap::Args;
use dynkv_admin::text;
use dynkv_client::net::Identity;
use dynkv_node::Node;

use crate::DaemonError;
use crate::config::NodeFile;
use crate::files;
use crate::http::HttpsFiles;
use crate::logging;

/// The target of log lines about reloads. None of them is left out as a repetition.
pub const LOG_TARGET: &str = module_path!();

/// The default log filter of a node.
const FILTER: &str = "info";

/// The options with the files of a node. Each takes precedence over the configuration file.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodeFiles {
    /// The configuration file; `dyn node config` prints one
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The certificate of the cluster's CA
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The node's certificate, which holds its id and the name of its cluster
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// The private key of the certificate
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// What to log, for example `debug` or `dynkv_node=debug`. The variable DYN_LOG overrides the
    /// configuration file, but not this option [default: DYN_LOG, or else info]
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

impl NodeFiles {
    /// Reads the configuration file, if there is one.
    pub(crate) fn settings(&self) -> Result<NodeFile, DaemonError> {
        self.config.as_deref().map_or(Ok(NodeFile::default()), NodeFile::load)
    }

    /// Reads the configuration file and the certificates, and sets what is logged. There is a
    /// certificate for each node of the process.
    pub(crate) fn read(&self) -> Result<(NodeFile, Vec<Identity>), DaemonError> {
        let file = self.settings()?;
        let path = |option: &Option<PathBuf>, setting: &Option<PathBuf>, what: &str, flag: &str| {
            option.clone().or_else(|| setting.clone()).ok_or_else(|| missing(what, flag))
        };
        let ca = path(&self.ca, &file.ca, "the cluster's CA certificate", "ca")?;
        let certificate =
            path(&self.certificate, &file.certificate, "its certificate", "certificate")?;
        let key = path(&self.key, &file.key, "its private key", "key")?;
        let [ca_pem, cert_pem, key_pem] =
            [&ca, &certificate, &key].map(|path| files::read_text(path));
        let identities = Identity::all_from_pem(&ca_pem?, &cert_pem?, &key_pem?)
            .map_err(|source| DaemonError::NodeCertificate(certificate, source))?;
        let (source, filter) = match (&self.log, logging::variable(), &file.log) {
            (Some(option), ..) => ("--log", option.as_str()),
            // Set already, and it cannot change.
            (None, Some(_), _) => return Ok((file, identities)),
            (None, None, setting) => ("log", setting.as_deref().unwrap_or(FILTER)),
        };
        logging::set_filter(logging::parse(source, filter)?);
        Ok((file, identities))
    }

    /// The files that a reload reads. `https` are those of the node's gateway.
    pub(crate) fn paths(&self, https: Option<&HttpsFiles>) -> Vec<PathBuf> {
        let NodeFile { ca, certificate, key, .. } = self.settings().unwrap_or_default();
        let named = [
            (&self.config, None),
            (&self.ca, ca),
            (&self.certificate, certificate),
            (&self.key, key),
        ];
        let own = named.into_iter().filter_map(|(option, setting)| option.clone().or(setting));
        own.chain(https.into_iter().flat_map(HttpsFiles::paths)).collect()
    }

    /// Reads the files again for the running `node`. Logs the outcome. Returns the new certificates
    /// if they can be used.
    pub(crate) fn reload(&self, node: &Node) -> Option<Identity> {
        let id = node.id();
        let read = self.read().and_then(|(_, identities)| {
            let is_own = |identity: &&Identity| identity.name().node_id() == Some(&id);
            let found = identities.iter().find(is_own).or(identities.first());
            let identity =
                found.cloned().ok_or_else(|| missing("its certificate", "certificate"))?;
            let replaced = node.renew(identity.clone());
            replaced.map(|()| identity).map_err(|error| DaemonError::Refused(error.to_string()))
        });
        // Other errors are those of the settings, and a new certificate would not help.
        let has_failed =
            matches!(read, Err(DaemonError::NodeCertificate(..) | DaemonError::Refused(_)));
        node.set_renewal_failed(has_failed);
        match read {
            Ok(identity) => {
                let expiry = identity.not_after().duration_since(UNIX_EPOCH).unwrap_or_default();
                let expiry = text::utc(expiry.as_millis() as u64);
                tracing::info!("node {id} has read its certificates again: valid until {expiry}");
                Some(identity)
            }
            Err(error) => {
                tracing::error!("node {id} keeps its certificates, because of an error: {error}");
                None
            }
        }
    }
}

/// A setting that a node cannot do without.
pub(crate) fn missing(what: &str, flag: &str) -> DaemonError {
    DaemonError::Usage(format!(
        "the node needs {what}: give --{flag}, or a file with --config (`dyn node config` prints one)"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dynkv_client::net::PeerName;
    use dynkv_client::net::certs::{CertificateAuthority, Validity};
    use dynkv_node::NodeConfig;

    use super::*;

    #[tokio::test]
    async fn broken_file_keeps_the_old_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let ca = CertificateAuthority::create("c").unwrap();
        fs::write(path("ca.pem"), ca.cert_pem()).unwrap();
        let issue = |days| {
            let name = PeerName::node("c", "n1".parse().unwrap()).unwrap();
            let issued = ca.issue(&name, Validity::days(days)).unwrap();
            fs::write(path("n1.pem"), issued.cert_pem).unwrap();
            fs::write(path("n1.key"), issued.key_pem).unwrap();
        };
        issue(10);
        let files = NodeFiles {
            config: None,
            ca: Some(path("ca.pem")),
            certificate: Some(path("n1.pem")),
            key: Some(path("n1.key")),
            log: None,
        };
        let identity = files.read().unwrap().1.remove(0);
        let listen = "127.0.0.1:0".parse().unwrap();
        let node = Node::start(NodeConfig::new(path("data"), listen, identity)).await.unwrap();
        let expiry = || {
            let metrics = node.metrics();
            let mut lines = metrics.lines();
            lines.find(|line| line.starts_with("dynkv_certificate_expiry")).unwrap().to_owned()
        };
        let first = expiry();
        fs::write(path("n1.pem"), "not a certificate").unwrap();
        assert!(files.reload(&node).is_none());
        assert_eq!(expiry(), first);
        issue(20);
        assert!(files.reload(&node).is_some());
        assert_ne!(expiry(), first);
        node.shutdown().await;
    }
}
