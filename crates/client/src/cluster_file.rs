//! The cluster file: all that a client needs to reach a cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fmt, fs, io};

use dynkv_net::{Identity, IdentityError};
use dynkv_ring::{FoundingId, Regions};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::whole_file;

/// Programs build a [`ClusterFile`] from its fields, so it cannot get another one. The region is
/// therefore a line before the certificate, where PEM allows any text.
const REGION_LINE: &str = "Region: ";

/// All that a client needs to reach a cluster: name, addresses, certificate and key.
///
/// It is one TOML file, so that it can be copied or mounted as a whole. `dyn dev` and
/// `dyn cert client` write such files:
///
/// ```toml
/// cluster = "dev"
/// seeds = ["127.0.0.1:7401", "127.0.0.1:7402"]
/// region = "eu" # optional
/// ca = '''
/// -----BEGIN CERTIFICATE-----
/// ...
/// '''
/// certificate = '''...'''
/// key = '''...'''
/// ```
///
/// Keep the file secret: its key gives access to the cluster. [`save`](ClusterFile::save) makes it
/// readable for its owner only, and neither `Debug` nor `Display` shows the key.
///
/// ```
/// use dynkv_client::ClusterFile;
///
/// let file: ClusterFile = r#"
///     cluster = "dev"
///     seeds = ["127.0.0.1:7401"]
///     ca = "..."
///     certificate = "..."
///     key = "secret"
/// "#.parse()?;
/// assert_eq!(file.to_string(), "cluster dev at 127.0.0.1:7401");
/// assert!(!format!("{file:?}").contains("secret"));
/// # Ok::<(), dynkv_client::ClusterFileError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Settings", into = "Settings")]
pub struct ClusterFile {
    /// The name of the cluster, as in its certificates.
    pub cluster: String,
    /// The addresses of some nodes, each `host:port`. One node that answers is enough, because it
    /// knows the others. Name several, so that the client can start while one is down.
    pub seeds: Vec<String>,
    /// The certificate of the cluster's CA, in PEM.
    pub ca: String,
    /// The client's certificate, in PEM.
    pub certificate: String,
    /// The private key of the client's certificate, in PEM.
    pub key: String,
    /// The id that the cluster got when it was founded. The client refuses nodes with another id,
    /// such as those of a new cluster with the same name. Without this setting, the client keeps
    /// the id of the first cluster that it reaches. `dyn cluster create` writes it.
    pub founding: Option<FoundingId>,
}

/// The settings as they are in the file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    cluster: String,
    seeds: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    ca: String,
    certificate: String,
    key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    founding: Option<FoundingId>,
}

impl TryFrom<Settings> for ClusterFile {
    type Error = String;

    fn try_from(settings: Settings) -> Result<ClusterFile, String> {
        let Settings { cluster, seeds, region, ca, certificate, key, founding } = settings;
        let file = ClusterFile { cluster, seeds, ca, certificate, key, founding };
        match region {
            Some(name) => file.in_region(&name),
            None => Ok(file),
        }
    }
}

impl From<ClusterFile> for Settings {
    fn from(file: ClusterFile) -> Settings {
        let (region, certificate) = file.region_and_certificate();
        let (region, certificate) = (region.map(String::from), certificate.to_owned());
        let ClusterFile { cluster, seeds, ca, key, founding, .. } = file;
        Settings { cluster, seeds, region, ca, certificate, key, founding }
    }
}

impl ClusterFile {
    /// The setting `region`: where the client runs. The client asks the nodes of that region first,
    /// and the quorums `local` and `remote` refer to it.
    pub fn region(&self) -> Option<&str> {
        self.region_and_certificate().0
    }

    /// Sets the [region](ClusterFile::region). It is kept as a line of text in
    /// [`certificate`](ClusterFile::certificate), so set it again if you replace that field.
    ///
    /// # Errors
    /// Why no region can have this name.
    pub fn in_region(self, name: &str) -> Result<ClusterFile, String> {
        check_region(name)?;
        let certificate = format!("{REGION_LINE}{name}\n{}", self.region_and_certificate().1);
        Ok(ClusterFile { certificate, ..self })
    }

    fn region_and_certificate(&self) -> (Option<&str>, &str) {
        let parts = self.certificate.strip_prefix(REGION_LINE).and_then(|it| it.split_once('\n'));
        parts.map_or((None, &*self.certificate), |(region, rest)| (Some(region), rest))
    }

    /// The path of the file that `dyn dev` writes, and that `dyn` reads by default.
    ///
    /// It is `$XDG_DATA_HOME/dynkv/dev/cluster.toml`, or
    /// `$HOME/.local/share/dynkv/dev/cluster.toml` if `XDG_DATA_HOME` is unset or not absolute.
    /// Without a home directory it is relative to the working directory.
    pub fn default_path() -> PathBuf {
        default_path_from(env::var_os("XDG_DATA_HOME"), env::home_dir())
    }

    /// Reads the file at `path`.
    ///
    /// This does not check the certificates. [`Client::connect`](crate::Client::connect) does, and
    /// so does [`identity`](ClusterFile::identity).
    ///
    /// # Errors
    /// [`ClusterFileError::Missing`], [`ClusterFileError::Unreadable`] or
    /// [`ClusterFileError::Invalid`].
    pub fn load(path: impl AsRef<Path>) -> Result<ClusterFile, ClusterFileError> {
        let path = path.as_ref();
        let invalid = |reason| ClusterFileError::Invalid { path: Some(path.to_owned()), reason };
        let text = crate::text_file::read(path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => ClusterFileError::Missing { path: path.to_owned() },
            io::ErrorKind::InvalidData => invalid(source.to_string()),
            _ => ClusterFileError::Unreadable { path: path.to_owned(), source },
        })?;
        parse(&text).map_err(invalid)
    }

    /// Writes the file to `path`. Creates missing folders. On Unix only the owner may read the
    /// file.
    ///
    /// The new file replaces an existing one atomically: readers never see a part of it, and after
    /// a crash the old file is still there.
    ///
    /// # Errors
    /// [`ClusterFileError::Write`]. An existing file is unchanged then.
    pub fn save(&self, path: impl AsRef<Path>) -> Result<(), ClusterFileError> {
        let path = path.as_ref();
        self.write(path).map_err(|source| ClusterFileError::Write { path: path.to_owned(), source })
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let text = toml::to_string_pretty(self).map_err(io::Error::other)?;
        fs::create_dir_all(whole_file::folder_of(path))?;
        whole_file::replace(path, text.as_bytes(), 0o600, |_, _| Ok(()))
    }

    /// Checks the certificates and returns the identity with which a client connects.
    ///
    /// # Errors
    /// [`ClusterFileError::Certificate`] if a certificate is expired, unreadable or not issued by
    /// the CA in the file. [`ClusterFileError::OtherCluster`] if it belongs to another cluster than
    /// the file says.
    pub fn identity(&self) -> Result<Identity, ClusterFileError> {
        let identity = Identity::from_pem(&self.ca, self.region_and_certificate().1, &self.key)?;
        let certified = identity.name().cluster();
        if certified == self.cluster {
            Ok(identity)
        } else {
            Err(ClusterFileError::OtherCluster {
                file: self.cluster.clone(),
                certificate: certified.to_owned(),
            })
        }
    }
}

pub(crate) fn check_region(name: &str) -> Result<(), String> {
    if Regions::is_name(name) {
        return Ok(());
    }
    let shown: String = name.escape_debug().take(40).collect();
    Err(format!("'{shown}' cannot name a region: use 1 to 32 letters, digits, - and _"))
}

fn default_path_from(data_home: Option<OsString>, home: Option<PathBuf>) -> PathBuf {
    let data_home = data_home.map(PathBuf::from).filter(|path| path.is_absolute());
    let data_home =
        data_home.unwrap_or_else(|| home.unwrap_or_default().join(".local").join("share"));
    data_home.join("dynkv").join("dev").join("cluster.toml")
}

/// Parses a cluster file. An error names the line but does not quote it, because it may contain the
/// key.
fn parse(text: &str) -> Result<ClusterFile, String> {
    toml::from_str(text).map_err(|error: toml::de::Error| match error.span() {
        Some(span) => {
            let (line, reason) = crate::text_file::explain(text, span.start, error.message());
            format!("line {line}: {reason}")
        }
        None => error.message().to_owned(),
    })
}

impl std::str::FromStr for ClusterFile {
    type Err = ClusterFileError;

    fn from_str(text: &str) -> Result<ClusterFile, ClusterFileError> {
        parse(text).map_err(|reason| ClusterFileError::Invalid { path: None, reason })
    }
}

/// The name and the seeds of the cluster.
impl fmt::Display for ClusterFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {} at {}", self.cluster, self.seeds.join(", "))
    }
}

impl fmt::Debug for ClusterFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterFile")
            .field("cluster", &self.cluster)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}

/// Why a cluster file cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ClusterFileError {
    /// The file does not exist.
    #[error(
        "there is no cluster file at {}: name that of your cluster, such as shop/ops.toml, with --cluster or DYN_CLUSTER. Without these, `dyn` uses the cluster that `dyn dev` starts",
        path.display()
    )]
    Missing {
        /// The path of the missing file.
        path: PathBuf,
    },
    /// The file exists but cannot be read.
    #[error("the cluster file {} cannot be read ({source}): check its permissions and the path", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The text is not a cluster file.
    #[error(
        "{} is not a cluster file ({reason}): write a new one with `dyn cert client`, or start `dyn dev`",
        path.as_ref().map_or("this text".into(), |path| path.display().to_string())
    )]
    Invalid {
        /// The path of the file; `None` if the text did not come from a file.
        path: Option<PathBuf>,
        /// The problem and its line.
        reason: String,
    },
    /// The file cannot be written. An existing file is unchanged.
    #[error("the cluster file {} cannot be written ({source}): check the folder's permissions and free space", path.display())]
    Write {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A certificate in the file cannot be used.
    #[error(transparent)]
    Certificate(#[from] IdentityError),
    /// The file names one cluster, its certificate another.
    #[error(
        "the cluster file names cluster '{file}', but its certificate belongs to cluster '{certificate}': write a new file with `dyn cert client`"
    )]
    OtherCluster {
        /// The cluster that the file names.
        file: String,
        /// The cluster in the certificate.
        certificate: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> ClusterFile {
        ClusterFile {
            cluster: "dev".into(),
            seeds: vec!["127.0.0.1:7401".into(), "[::1]:7402".into()],
            ca: "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n".into(),
            certificate: "-----BEGIN CERTIFICATE-----\nBBBB\n-----END CERTIFICATE-----\n".into(),
            key: "-----BEGIN PRIVATE KEY-----\nSECRET\n-----END PRIVATE KEY-----\n".into(),
            founding: None,
        }
    }

    #[test]
    fn saved_file_loads_and_replaces_the_old_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/b/cluster.toml");
        let mut file = sample();
        file.save(&path).unwrap();
        assert_eq!(ClusterFile::load(&path).unwrap(), file);
        file.seeds.pop();
        file.founding = Some(FoundingId::new(7));
        file.save(&path).unwrap();
        assert_eq!(ClusterFile::load(&path).unwrap(), file);
        let left: Vec<_> = fs::read_dir(path.parent().unwrap()).unwrap().collect();
        assert_eq!(left.len(), 1, "a temporary file was left behind");
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains("\nSECRET\n"), "PEM is not written as a literal string:\n{text}");
    }

    #[test]
    fn region_is_a_setting_of_its_own() {
        let plain = toml::to_string(&sample()).unwrap();
        let file = sample().in_region("us").unwrap().in_region("eu").unwrap();
        let text = toml::to_string(&file).unwrap();
        assert_eq!(text.replace("region = \"eu\"\n", ""), plain);
        assert_eq!(parse(&text).unwrap().region(), Some("eu"));
        assert_eq!(parse(&plain).unwrap().region(), None);
        let error = parse(&text.replace("\"eu\"", "\"e u\"")).unwrap_err();
        assert!(error.contains("'e u' cannot name a region"), "{error}");
    }

    #[cfg(unix)]
    #[test]
    fn saved_file_is_readable_for_its_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.toml");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        sample().save(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn errors_give_advice_and_never_show_the_key() {
        let folder = tempfile::tempdir().unwrap();
        let missing = ClusterFile::load(folder.path().join("none.toml")).unwrap_err();
        assert!(matches!(missing, ClusterFileError::Missing { .. }));
        assert!(
            missing.to_string().contains("dyn dev") && missing.to_string().contains("DYN_CLUSTER")
        );

        let unreadable = ClusterFile::load(folder.path()).unwrap_err();
        assert!(matches!(unreadable, ClusterFileError::Unreadable { .. }), "{unreadable}");

        let large = folder.path().join("large.toml");
        std::fs::File::create(&large).unwrap().set_len(17 << 20).unwrap();
        let error = ClusterFile::load(&large).unwrap_err().to_string();
        assert!(error.contains("is not a cluster file (it has more than 16 MiB"), "{error}");

        let good = toml::to_string(&sample()).unwrap();
        for broken in [
            good.replace("seeds", "seed"),
            good.replace("key = ", "key = SECRET"),
            good.replace("cluster = ", "cluster = 3 #"),
            format!("{good}\nport = 3"),
            String::new(),
        ] {
            let path = folder.path().join("broken.toml");
            fs::write(&path, broken).unwrap();
            let error = ClusterFile::load(&path).unwrap_err();
            assert!(matches!(error, ClusterFileError::Invalid { .. }), "{error}");
            let text = error.to_string();
            assert!(
                text.contains("broken.toml") && !text.contains("SECRET") && !text.contains('\n'),
                "{text}"
            );
        }
        assert!(!format!("{0:?} {0}", sample()).contains("SECRET"));
    }

    #[test]
    fn default_path_follows_the_environment() {
        let path = |data: Option<&str>, home: Option<&str>| {
            default_path_from(data.map(OsString::from), home.map(PathBuf::from))
                .display()
                .to_string()
        };
        assert_eq!(path(Some("/data"), Some("/home/ada")), "/data/dynkv/dev/cluster.toml");
        assert_eq!(path(None, Some("/home/ada")), "/home/ada/.local/share/dynkv/dev/cluster.toml");
        assert_eq!(
            path(Some("data"), Some("/home/ada")),
            "/home/ada/.local/share/dynkv/dev/cluster.toml"
        );
        assert_eq!(path(None, None), ".local/share/dynkv/dev/cluster.toml");
    }
}
