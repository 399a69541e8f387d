//! The folder in which `dyn dev` keeps its cluster between runs.
//!
//! ```text
//! DIR/dev.toml       the number of nodes, and the regions
//! DIR/dev.lock       locked while the cluster runs
//! DIR/dev.http       where it answers HTTP, while it runs
//! DIR/cluster.toml   the cluster file for clients, with an admin's certificate
//! DIR/backup.*       only if the cluster is filled from a backup
//! DIR/ca/            the certificate authority
//! DIR/n1/            certificate, key and data of node n1; and so on
//! ```

use std::fs::{self, File, TryLockError};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dynkv_admin::AdminError;
use dynkv_client::ClusterFile;
use dynkv_client::net::certs::{CertificateAuthority, Validity};
use dynkv_client::net::{Identity, PeerName, Role};
use dynkv_client::ring::NodeId;
use serde::{Deserialize, Serialize};

use super::CLUSTER;
use super::regions::Regions;
use crate::DaemonError;
use crate::authority::{load_ca, save_ca};
use crate::files::{self, Access};

/// The most nodes: each has two threads, and this is one machine.
pub(crate) const NODES_MAX: u8 = 16;

/// Certificates that expire sooner than this are renewed at the start.
const RENEW_BEFORE: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The folder of a development cluster, locked by this process.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    nodes: u8,
    pub(crate) regions: Regions,
    /// Unlocked when dropped, and by the system when the process ends.
    _lock: File,
}

/// The contents of `dev.toml`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DevFile {
    nodes: u8,
    #[serde(default)]
    regions: Regions,
}

impl Folder {
    /// Opens the folder at `path`, or creates it for `nodes` nodes. An existing folder keeps its
    /// number of nodes and its regions, and others are refused.
    pub fn open(
        path: &Path,
        nodes: Option<u8>,
        regions: Option<Regions>,
    ) -> Result<Folder, DaemonError> {
        let shown = path.display();
        let made_path = path.join("dev.toml");
        fs::create_dir_all(path).map_err(AdminError::file("create the folder", path))?;
        let existing = match fs::read_to_string(&made_path) {
            Ok(text) => Some(toml::from_str::<DevFile>(&text).map_err(|_| {
                DaemonError::Usage(format!(
                    "{} is damaged, or of another version of `dyn dev`: use that version, or create another cluster with --dir",
                    made_path.display()
                ))
            })?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                refuse_foreign(path)?;
                None
            }
            Err(error) => return Err(AdminError::file("read", made_path)(error).into()),
        };
        if let (Some(DevFile { nodes: existing, .. }), Some(wanted)) = (&existing, nodes)
            && *existing != wanted
        {
            return Err(DaemonError::Usage(format!(
                "the cluster in {shown} has {existing} nodes, not {wanted}: use --nodes {existing}, or create another cluster with --dir"
            )));
        }
        if existing.iter().zip(&regions).any(|(file, wanted)| file.regions != *wanted) {
            return Err(DaemonError::Usage(format!(
                "the cluster in {shown} does not have these regions: create another cluster with --dir"
            )));
        }

        let lock_path = path.join("dev.lock");
        let lock = File::create(&lock_path).map_err(AdminError::file("create", &lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(DaemonError::Refused(format!(
                    "`dyn dev` already runs in {shown}: use that cluster, stop it, or create another one with --dir"
                )));
            }
            Err(TryLockError::Error(error)) => {
                return Err(AdminError::file("lock", lock_path)(error).into());
            }
        }
        let mut folder = Folder {
            path: path.to_owned(),
            nodes: 0,
            regions: regions.unwrap_or_default(),
            _lock: lock,
        };
        // Left behind if the last run was killed.
        folder.withdraw();
        match existing {
            Some(DevFile { nodes, regions }) => (folder.nodes, folder.regions) = (nodes, regions),
            None => folder.set_nodes(nodes.unwrap_or(folder.regions.replicas()))?,
        }
        Ok(folder)
    }

    fn set_nodes(&mut self, nodes: u8) -> Result<(), DaemonError> {
        let mut text = format!("nodes = {nodes}\n");
        if !self.regions.names().is_empty() {
            text += &format!("regions = {:?}\n", String::from(self.regions.clone()));
        }
        files::write(&self.path.join("dev.toml"), text.as_bytes(), Access::Public)?;
        self.nodes = nodes;
        Ok(())
    }

    /// Makes room for a further node, and returns its id.
    pub(crate) fn add_node(&mut self) -> Result<NodeId, DaemonError> {
        if self.nodes >= NODES_MAX {
            return Err(DaemonError::Refused(format!(
                "the cluster has {NODES_MAX} nodes already, the most for one process"
            )));
        }
        self.set_nodes(self.nodes + 1)?;
        Ok(node_id(self.nodes))
    }

    /// The path as messages and `/v1/dev` show it.
    pub(crate) fn shown(&self) -> String {
        shown(&self.path)
    }

    /// Writes down where the running cluster answers HTTP.
    pub(crate) fn announce(&self, http: SocketAddr) -> Result<(), DaemonError> {
        Ok(files::write(&http_path(&self.path), http.to_string().as_bytes(), Access::Public)?)
    }

    /// The cluster does not answer HTTP any more.
    pub(crate) fn withdraw(&self) {
        // A file that stays does no harm: its address does not answer for this folder.
        let _ = fs::remove_file(http_path(&self.path));
    }

    /// The ids of the nodes, in order.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        (1..=self.nodes).map(node_id).collect()
    }

    pub(crate) fn data_dir(&self, id: NodeId) -> PathBuf {
        self.path.join(id.as_str()).join("data")
    }

    pub(crate) fn cluster_file_path(&self) -> PathBuf {
        self.path.join("cluster.toml")
    }

    /// The addresses of the last run, in the order of the nodes. Fewer if not all are known.
    pub(crate) fn last_addresses(&self) -> Vec<SocketAddr> {
        let seeds = ClusterFile::load(self.cluster_file_path()).map(|file| file.seeds);
        seeds.unwrap_or_default().iter().map_while(|seed| seed.parse().ok()).collect()
    }

    /// The certificate authority, created at the first run. It is never renewed: peers do not check
    /// the dates of an authority that they trust.
    pub(crate) fn authority(&self) -> Result<CertificateAuthority, DaemonError> {
        let dir = self.path.join("ca");
        if dir.join("ca.pem").exists() {
            return load_ca(&dir);
        }
        let ca = CertificateAuthority::create(CLUSTER)?;
        save_ca(&ca, &dir)?;
        Ok(ca)
    }

    /// The identity of a node, created if there is none, and renewed if it expires soon.
    pub(crate) fn identity(
        &self,
        ca: &CertificateAuthority,
        id: NodeId,
    ) -> Result<Identity, DaemonError> {
        let dir = self.path.join(id.as_str());
        let (cert_path, key_path) = (dir.join("cert.pem"), dir.join("key.pem"));
        let stored = fs::read_to_string(&cert_path)
            .and_then(|cert| Ok((cert, fs::read_to_string(&key_path)?)));
        if let Ok((cert, key)) = stored
            && let Ok(identity) = Identity::from_pem(ca.cert_pem(), &cert, &key)
            && !expires_soon(&identity)
        {
            return Ok(identity);
        }
        let issued = ca.issue(&PeerName::node(CLUSTER, id)?, Validity::default())?;
        files::write(&key_path, issued.key_pem.as_bytes(), Access::Private)?;
        files::write(&cert_path, issued.cert_pem.as_bytes(), Access::Public)?;
        Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem)
            .map_err(|source| DaemonError::NodeCertificate(cert_path, source))
    }

    /// Writes the cluster file. Keeps the certificate in it while that is valid.
    pub(crate) fn save_cluster_file(
        &self,
        ca: &CertificateAuthority,
        seeds: Vec<String>,
    ) -> Result<ClusterFile, DaemonError> {
        let path = self.cluster_file_path();
        let kept = ClusterFile::load(&path).ok().filter(|kept| {
            kept.cluster == CLUSTER
                && kept.ca == ca.cert_pem()
                && kept.identity().is_ok_and(|identity| {
                    !expires_soon(&identity) && identity.name().can_administer()
                })
        });
        let file = match kept {
            Some(kept) => ClusterFile { seeds, ..kept },
            None => {
                let issued =
                    ca.issue(&PeerName::client(CLUSTER, "dev", Role::Admin)?, Validity::default())?;
                let (cluster, ca) = (CLUSTER.to_owned(), ca.cert_pem().to_owned());
                ClusterFile {
                    founding: None,
                    cluster,
                    seeds,
                    ca,
                    certificate: issued.cert_pem,
                    key: issued.key_pem,
                }
            }
        };
        file.save(&path)?;
        Ok(file)
    }

    /// Puts the clients of the cluster file into the first region.
    pub(crate) fn place_client(&self, file: ClusterFile) -> Result<ClusterFile, DaemonError> {
        let file = file.in_region(self.regions.names()[0].as_str()).map_err(DaemonError::Usage)?;
        file.save(self.path.join("cluster.toml"))?;
        Ok(file)
    }
}

fn node_id(number: u8) -> NodeId {
    NodeId::try_from(format!("n{number}").as_str()).expect("a letter and digits")
}

/// The file that says where the cluster of a folder answers HTTP.
pub fn http_path(folder: &Path) -> PathBuf {
    folder.join("dev.http")
}

/// A folder under one name, whatever path leads to it.
pub fn shown(folder: &Path) -> String {
    fs::canonicalize(folder).unwrap_or_else(|_| folder.to_owned()).display().to_string()
}

fn expires_soon(identity: &Identity) -> bool {
    identity.not_after() <= SystemTime::now() + RENEW_BEFORE
}

/// Refuses a folder that holds other files, so that a mistyped path does no harm.
pub fn refuse_foreign(path: &Path) -> Result<(), DaemonError> {
    let entries = fs::read_dir(path).map_err(AdminError::file("read the folder", path))?;
    for entry in entries {
        let name = entry.map_err(AdminError::file("read the folder", path))?.file_name();
        if name != "dev.lock" {
            return Err(DaemonError::Usage(format!(
                "{} holds other files, for example {}: choose an empty or a new folder with --dir",
                path.display(),
                name.display()
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path, nodes: Option<u8>) -> Result<Folder, DaemonError> {
        Folder::open(path, nodes, None)
    }

    #[test]
    fn folder_keeps_nodes_and_certificates() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("dev");
        let folder = open(&path, Some(2)).unwrap();
        let ids: Vec<String> = folder.ids().iter().map(ToString::to_string).collect();
        assert_eq!(ids, ["n1", "n2"]);
        assert_eq!(folder.last_addresses(), []);

        let ca = folder.authority().unwrap();
        let id = folder.ids()[0];
        let key = |name: &str| fs::read_to_string(path.join("n1").join(name)).unwrap();
        folder.identity(&ca, id).unwrap();
        let first = (key("cert.pem"), key("key.pem"));
        let file = folder.save_cluster_file(&ca, vec!["127.0.0.1:9".into(), "x".into()]).unwrap();
        assert_eq!(folder.last_addresses(), ["127.0.0.1:9".parse().unwrap()]);
        drop(folder);

        let folder = open(&path, None).unwrap();
        assert_eq!(folder.ids().len(), 2);
        let ca = folder.authority().unwrap();
        folder.identity(&ca, id).unwrap();
        assert_eq!((key("cert.pem"), key("key.pem")), first);
        let again = folder.save_cluster_file(&ca, vec!["127.0.0.1:10".into()]).unwrap();
        assert_eq!((again.key, again.seeds), (file.key, vec!["127.0.0.1:10".to_owned()]));
        drop(folder);

        let error = open(&path, Some(3)).unwrap_err();
        assert!(error.to_string().contains("--nodes 2"), "{error}");
    }

    #[test]
    fn expiring_certificates_are_renewed() {
        let root = tempfile::tempdir().unwrap();
        let folder = open(root.path(), None).unwrap();
        let ca = folder.authority().unwrap();
        let id = folder.ids()[0];
        let soon = ca.issue(&PeerName::node(CLUSTER, id).unwrap(), Validity::days(6)).unwrap();
        fs::create_dir_all(root.path().join("n1")).unwrap();
        fs::write(root.path().join("n1/cert.pem"), &soon.cert_pem).unwrap();
        fs::write(root.path().join("n1/key.pem"), &soon.key_pem).unwrap();
        assert!(!expires_soon(&folder.identity(&ca, id).unwrap()));

        // Certificates of another authority are replaced, too.
        fs::remove_dir_all(root.path().join("ca")).unwrap();
        let other = folder.authority().unwrap();
        assert_ne!(other.cert_pem(), ca.cert_pem());
        assert!(folder.identity(&other, id).is_ok());
    }

    #[test]
    fn folder_is_locked_and_must_be_its_own() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("dev");
        let first = open(&path, None).unwrap();
        let error = open(&path, None).unwrap_err();
        assert!(error.to_string().contains("already runs"), "{error}");
        drop(first);
        assert!(open(&path, None).is_ok());

        let error = open(root.path(), None).unwrap_err();
        assert!(error.to_string().contains("other files"), "{error}");
        assert!(!root.path().join("dev.toml").exists());
        fs::write(path.join("dev.toml"), "nodes = many").unwrap();
        assert!(open(&path, None).unwrap_err().to_string().contains("damaged"));
    }
}
