//! `dyn export`

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use dynkv_admin::address::check_bare;
use dynkv_admin::snapshots::Manifest;
use dynkv_client::proto::check_bucket_name;
use dynkv_daemon::signals::Stop;
use dynkv_import::{Backup, ClusterExport, Selection, export_copy};
use indicatif::ProgressBar;

use crate::commands::snapshot::show::with_progress;
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::output;

/// Export buckets as JSON lines, for `dyn import`
///
/// Writes all keys of the buckets to stdout, or those of all buckets: one line for each key, with
/// all siblings, their times, writers, metadata and expiry, or with all elements of its map. The
/// first line has the properties of the buckets. The last line, {"complete": true, ...}, says
/// whether anything is missing; if so, the exit code is 5. Clients can read and write meanwhile.
/// Each key is exported as it was at some moment during the export.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// The buckets [default: all that contain keys]
    #[arg(value_name = "BUCKET")]
    buckets: Vec<String>,
    /// Read each key from only this many replicas, to rescue the data of the surviving nodes. If
    /// that can miss writes, the export is marked as not complete
    #[arg(short, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    r: Option<u8>,
    /// Read files instead of a cluster, without changing them. The folder of a backup gives the
    /// keys as they were at the backup. A snapshot file, the data directory of a stopped node, or a
    /// store that was set aside gives one node's copy, which is marked as not complete
    #[arg(long, value_name = "PATH", conflicts_with = "r")]
    from: Option<PathBuf>,
    /// Only this key of the named buckets, written without its bucket
    #[arg(long, value_name = "KEY", requires = "buckets", conflicts_with = "prefix")]
    key: Option<String>,
    /// Only the keys of the named buckets that begin with this text
    #[arg(long, value_name = "TEXT", requires = "buckets")]
    prefix: Option<String>,
    /// How many keys to read at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    #[command(flatten)]
    connection: Connection,
}

impl Export {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        self.buckets.iter().try_for_each(|bucket| check_bucket_name(bucket))?;
        if let Some(key) = &self.key {
            for bucket in &self.buckets {
                let advice = "give --key without the bucket, or select such a key with --prefix";
                check_bare(bucket, key.as_bytes(), advice)?;
            }
        }
        // Nothing is printed yet, but a file into which the shell redirects becomes private.
        files::print(&[], Access::Private)?;
        let selection = Selection { buckets: self.buckets, key: self.key, prefix: self.prefix };
        let summary = match &self.from {
            Some(folder) if Backup::is_meant(folder) => {
                // Every source that cannot be exported ends with the same exit code.
                Manifest::read(folder).map_err(|error| CliError::Refused(error.to_string()))?;
                open_backup(folder)?.export(&selection)?
            }
            Some(path) => match export_copy(path, &selection)? {},
            None => block_on(async {
                let client = self.connection.client().await?;
                let export = ClusterExport {
                    selection,
                    r: self.r,
                    concurrency: self.concurrency.into(),
                    timeout: self.connection.timeout(),
                    bar: progress(),
                    note: output::note,
                };
                Ok(export.run(&client, Stop::listen()?.recv()).await?)
            })?,
        };
        output::note(summary);
        Ok(Exit::Ok)
    }
}

/// Checks the files of a backup, and shows the progress meanwhile.
pub(super) fn open_backup(folder: &Path) -> Result<Backup, CliError> {
    let backup = with_progress(|progress| Backup::open(folder, progress))?;
    if let Some(caveat) = backup.caveat {
        output::note(format_args!("warning: {caveat}"));
    }
    Ok(backup)
}

/// A progress bar on stderr, unless the lines appear on the same terminal.
fn progress() -> ProgressBar {
    match io::stdout().is_terminal() {
        true => ProgressBar::hidden(),
        false => output::progress(0, "{spinner} {msg}, {bytes}, {binary_bytes_per_sec}"),
    }
}
