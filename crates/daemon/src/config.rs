//! The configuration file of a node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::{PathBufValueParser, TypedValueParser};
use dynkv_admin::text;
use dynkv_admin::text::parse_size;
use dynkv_client::ClusterFile;
use dynkv_client::ring::Member;
use dynkv_node::MEMORY_BYTES_MIN;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use crate::DaemonError;
use crate::cores::Cores;

/// The commented file that `dyn node config` prints.
pub const TEMPLATE: &str = include_str!("node.toml");

/// Where a node keeps its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// In the data directory
    Disk,
    /// In half of the node's memory. A restart loses all of it, like a lost disk
    Memory,
}

/// The settings in a node's configuration file. Each has a flag, which takes precedence.
///
/// The comment on a field says how a reload applies it. `docs/reference/settings.md` shows these
/// comments, and "no" for a field without one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the template describes each setting")]
pub struct NodeFile {
    #[serde(default, deserialize_with = "deserialize_place")]
    pub data_dir: Option<PathBuf>,
    pub engine: Option<Engine>,
    #[serde(default, deserialize_with = "deserialize_listen")]
    pub listen: Option<SocketAddr>,
    pub advertise: Option<String>,
    #[serde(default)]
    pub seeds: Vec<String>,
    /// A reload applies it.
    pub ca: Option<PathBuf>,
    /// A reload applies it.
    pub certificate: Option<PathBuf>,
    /// A reload applies it.
    pub key: Option<PathBuf>,
    pub cores: Option<Cores>,
    #[serde(default, deserialize_with = "deserialize_listen")]
    pub http: Option<SocketAddr>,
    /// A reload reads the file again, but keeps its path.
    pub http_certificate: Option<PathBuf>,
    /// A reload reads the file again, but keeps its path.
    pub http_key: Option<PathBuf>,
    pub http_threads: Option<std::num::NonZeroU8>,
    pub http_connections_max: Option<std::num::NonZeroU16>,
    #[serde(default, deserialize_with = "deserialize_listen")]
    pub redis: Option<SocketAddr>,
    #[serde(default)]
    pub redis_overlap: bool,
    #[serde(default)]
    pub join: bool,
    #[serde(default, deserialize_with = "deserialize_origins")]
    pub cors_origins: Vec<String>,
    pub zone: Option<String>,
    pub host: Option<String>,
    #[serde(default, deserialize_with = "deserialize_weight")]
    pub weight: Option<u32>,
    #[serde(default, deserialize_with = "deserialize_size")]
    pub hint_bytes_max: Option<u64>,
    #[serde(default, deserialize_with = "deserialize_memory")]
    pub memory_bytes: Option<u64>,
    #[serde(default, deserialize_with = "deserialize_size")]
    pub cache_bytes: Option<u64>,
    #[serde(default, deserialize_with = "deserialize_percent")]
    pub background_share: Option<u8>,
    /// A reload applies it.
    pub log: Option<String>,
}

impl NodeFile {
    /// Reads the file at `path`. Relative paths in it start at its folder.
    pub fn load(path: &Path) -> Result<NodeFile, DaemonError> {
        let shown = path.display();
        let text = dynkv_client::text_file::read(path).map_err(|source| DaemonError::Usage(format!(
            "cannot read the configuration file {shown} ({source}): give the path of node.toml, which `dyn cluster init` writes into the folder of each host. `dyn node config` prints a template"
        )))?;
        let mut file = NodeFile::parse(&text).map_err(|(line, reason)| {
            DaemonError::Usage(if text.parse::<ClusterFile>().is_ok() {
                format!("{shown} is the cluster file of a client, and no configuration of a node: give the path of node.toml")
            } else {
                format!("the configuration file {shown}, line {line}: {reason}: compare it with the output of `dyn node config`")
            })
        })?;
        let folder = path.parent().unwrap_or(Path::new(""));
        let paths = [
            &mut file.data_dir,
            &mut file.ca,
            &mut file.certificate,
            &mut file.key,
            &mut file.http_certificate,
            &mut file.http_key,
        ];
        for path in paths.into_iter().flatten() {
            *path = folder.join(&*path);
        }
        Ok(file)
    }

    /// The settings that differ from those of the `start`, and that no reload applies. The number
    /// of nodes and the settings of a join are left out: new nodes take them without a restart.
    pub(crate) fn awaiting_restart(&self, start: &NodeFile) -> Vec<&'static str> {
        macro_rules! changed {
            ($($name:ident)*) => { [$((self.$name != start.$name).then_some(stringify!($name))),*] };
        }
        let changed = changed!(
            data_dir engine listen advertise seeds http http_certificate http_key http_threads
            http_connections_max redis redis_overlap cors_origins hint_bytes_max memory_bytes
            cache_bytes background_share
        );
        changed.into_iter().flatten().collect()
    }

    fn parse(text: &str) -> Result<NodeFile, (usize, String)> {
        toml::from_str(text).map_err(|error: toml::de::Error| {
            let begin = error.span().map_or(0, |span| span.start);
            dynkv_client::text_file::explain(text, begin, error.message())
        })
    }
}

/// Reads `500ms`, `5s`, `2m`, `1d` or plain seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    match dynkv_client::typed::parse_time(text, Duration::from_secs(1)) {
        Some(time) if (Duration::from_millis(1)..=Duration::from_hours(24)).contains(&time) => {
            Ok(time)
        }
        _ => Err("write a time from 1ms to 1d, for example 500ms, 5s or 2m".into()),
    }
}

/// Reads the address of `--listen`.
pub fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "write an IP address and a port, for example 127.0.0.1:7401; a host name belongs in `advertise`".into()
    })
}

fn deserialize_listen<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    let text = String::deserialize(deserializer)?;
    parse_listen(&text).map(Some).map_err(D::Error::custom)
}

fn deserialize_weight<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    match u32::deserialize(deserializer)? {
        weight @ 1..=Member::MAX_WEIGHT => Ok(Some(weight)),
        _ => Err(D::Error::custom(format!("a weight is 1 to {}", Member::MAX_WEIGHT))),
    }
}

fn deserialize_percent<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u8>, D::Error> {
    match u8::deserialize(deserializer)? {
        percent @ 1..=100 => Ok(Some(percent)),
        _ => Err(D::Error::custom("a share is 1 to 100 percent")),
    }
}

/// Reads a size in a file: a number, or text with a unit.
fn deserialize_size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let text = match toml::Value::deserialize(deserializer)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    parse_size(&text).map(Some).map_err(D::Error::custom)
}

/// The parser of an option that names where files are created.
pub fn place_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(check_place)
}

/// Refuses a path at which files would be created where no user expects them.
fn check_place(path: PathBuf) -> Result<PathBuf, &'static str> {
    match path.display().to_string() {
        text if text.trim().is_empty() => Err("the path is empty: name a folder, or write \".\""),
        text if text.starts_with('~') => Err(
            "only a shell knows ~ as the home folder: write the full path, or ./~ for a folder with this name",
        ),
        _ => Ok(path),
    }
}

fn deserialize_place<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PathBuf>, D::Error> {
    check_place(PathBuf::deserialize(deserializer)?).map(Some).map_err(D::Error::custom)
}

/// Reads the size of `--memory-bytes`.
pub(crate) fn parse_memory(text: &str) -> Result<u64, String> {
    check_memory(parse_size(text)?)
}

fn deserialize_memory<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    deserialize_size(deserializer)?.map(check_memory).transpose().map_err(D::Error::custom)
}

fn check_memory(bytes: u64) -> Result<u64, String> {
    if bytes < MEMORY_BYTES_MIN {
        return Err(format!("a node needs at least {}", text::bytes(MEMORY_BYTES_MIN)));
    }
    Ok(bytes)
}

/// Reads an origin, and writes it as browsers send it.
pub(crate) fn parse_cors_origin(text: &str) -> Result<String, &'static str> {
    let origin = text.trim_end_matches('/').to_ascii_lowercase();
    let is_host = |host: &str| {
        host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
    };
    let default_port = match origin.split_once("://") {
        Some(("http", host)) if is_host(host) => ":80",
        Some(("https", host)) if is_host(host) => ":443",
        _ => return Err("write http://HOST[:PORT] or https://HOST[:PORT], without a path or `*`"),
    };
    Ok(origin.strip_suffix(default_port).unwrap_or(&origin).to_owned())
}

fn deserialize_origins<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    texts.iter().map(|text| parse_cors_origin(text).map_err(D::Error::custom)).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn template_is_valid_and_complete() {
        let file = NodeFile::parse(TEMPLATE).unwrap();
        assert!(file.data_dir.is_some() && file.listen.is_some() && file.certificate.is_some());
        // Valid with every setting enabled, too.
        let all = TEMPLATE.lines().map(|line| match line.strip_prefix('#') {
            Some(rest) if !rest.starts_with(' ') => rest,
            _ => line,
        });
        let all = NodeFile::parse(&all.collect::<Vec<_>>().join("\n")).unwrap();
        let awaiting = all.awaiting_restart(&NodeFile::default());
        let settings = TEMPLATE.lines().filter(|line| !line.starts_with("# "));
        let names = settings.filter_map(|line| Some(line.split_once(" = ")?.0.trim_matches('#')));
        let others = Vec::from_iter(names.filter(|name| !awaiting.contains(name)));
        assert_eq!(others.join(" "), "ca certificate key cores join zone host weight log");
        let NodeFile {
            data_dir,
            engine,
            listen,
            advertise,
            seeds,
            ca,
            certificate,
            key,
            cores,
            http,
            http_certificate,
            http_key,
            http_threads,
            http_connections_max,
            redis,
            redis_overlap,
            join,
            cors_origins,
            zone,
            host,
            weight,
            hint_bytes_max,
            memory_bytes,
            cache_bytes,
            background_share,
            log,
        } = all;
        assert!(data_dir.is_some() && listen.is_some() && advertise.is_some() && !seeds.is_empty());
        assert!(
            ca.is_some() && certificate.is_some() && key.is_some() && cache_bytes == Some(64 << 20)
        );
        assert!(http.is_some() && http_certificate.is_some() && http_key.is_some());
        assert!(!join && zone.is_some() && host.is_some() && weight == Some(1));
        assert_eq!(cors_origins, ["https://shop.example.com"]);
        assert_eq!(hint_bytes_max, Some(dynkv_node::HINT_BYTES_MAX));
        assert_eq!(cores.map(Cores::nodes), Some(4));
        assert_eq!(http_threads.map(u8::from), Some(4));
        assert_eq!(http_connections_max.map(u16::from), Some(1024));
        assert_eq!(redis.map(|it| it.port()), Some(6379));
        assert!(redis_overlap);
        assert_eq!(engine, Some(Engine::Disk));
        assert_eq!(memory_bytes, Some(1 << 30));
        assert_eq!(log.as_deref(), Some("info"));
        assert_eq!(background_share, Some(dynkv_node::BACKGROUND_SHARE_PERCENT));
    }

    #[test]
    fn relative_paths_start_at_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.toml");
        fs::write(&path, "data_dir = \"data\"\nkey = \"/etc/n1.key\"").unwrap();
        let file = NodeFile::load(&path).unwrap();
        assert_eq!(file.data_dir, Some(folder.path().join("data")));
        assert_eq!(file.key, Some("/etc/n1.key".into()));
    }

    #[test]
    fn origins_are_written_as_browsers_send_them() {
        assert_eq!(parse_cors_origin("HTTPS://Shop.test:443/").unwrap(), "https://shop.test");
        for wrong in ["*", "null", "shop.test", "https://*.test", "https://shop.test/a", "http://"]
        {
            assert!(NodeFile::parse(&format!("cors_origins = [{wrong:?}]")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn errors_name_file_and_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.toml");
        let error = || NodeFile::load(&path).unwrap_err().to_string();
        assert!(error().starts_with("cannot read"), "{}", error());
        for (text, wrong_line) in [
            ("\nport = 1", 2),
            ("listen = \"localhost:7401\"", 1),
            ("\n\nseeds = 3", 3),
            ("x", 1),
            ("data_dir = \"\"", 1),
            ("\ndata_dir = \"~/data\"", 2),
            ("\nmemory_bytes = \"much\"", 2),
            ("\nmemory_bytes = \"1MiB\"", 2),
            ("\nweight = 101", 2),
            ("\nbackground_share = 101", 2),
        ] {
            fs::write(&path, text).unwrap();
            assert!(error().contains(&format!("node.toml, line {wrong_line}:")), "{}", error());
        }
    }
}
