//! The export of a backup.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use dynkv_admin::snapshots::{Coverage, Manifest, Progress, verify_parts};
use dynkv_admin::{AdminError, text};
use dynkv_client::proto::Buckets;
use dynkv_datadir::snapshot::MergedSnapshots;
use serde_json::json;

use super::Selection;
use super::offline::{Failure, incomplete, write_end, write_keys};
use crate::ImportError;

/// The usable files of a backup.
pub struct Backup {
    /// The description of the backup.
    pub manifest: Manifest,
    /// A warning for the user about a backup that counts as complete.
    pub caveat: Option<&'static str>,
    files: MergedSnapshots,
    buckets: Buckets,
    problems: Vec<String>,
}

impl Backup {
    /// Whether `path` is meant as a backup. [`Manifest::read`] explains an unfinished backup, and a
    /// folder of backups.
    pub fn is_meant(path: &Path) -> bool {
        let has_manifest = |folder: &Path| {
            ["manifest.json", "manifest.partial"].iter().any(|name| folder.join(name).exists())
        };
        let mut inner = fs::read_dir(path).into_iter().flatten().flatten();
        // A fetched store has a manifest, too.
        !path.join("store").exists()
            && (has_manifest(path) || inner.any(|entry| has_manifest(&entry.path())))
    }

    /// Checks all files. A file that differs from the manifest is left out as a whole, because it
    /// may come from another backup.
    pub fn open(folder: &Path, progress: &Progress) -> Result<Backup, AdminError> {
        let refused = |why: &str| AdminError::Refused(format!("{} {why}", folder.display()));
        let manifest = Manifest::read(folder)?;
        if manifest.is_store() {
            return Err(refused("holds one node's store: read it with `dyn export --from`"));
        }
        if manifest.nodes.windows(2).any(|pair| pair[0].set != pair[1].set) {
            return Err(refused(
                "has files of different snapshots: use another backup, or export a single file",
            ));
        }
        let parts = Vec::from_iter(&manifest.nodes);
        let report = verify_parts(folder, &manifest, &parts, progress);
        let (mut files, mut problems) = (MergedSnapshots::default(), Vec::new());
        problems.extend(report.not_whole.map(|why| format!("the backup is not complete ({why})")));
        for file in report.files {
            let add = || {
                files.add(&folder.join(&file.path)).err().map(|it| format!("cannot be used ({it})"))
            };
            problems.extend(file.problem.or_else(add).map(|why| format!("{} {why}", file.path)));
        }
        let mut caveat = None;
        if problems.is_empty() {
            let gap = files.gap_of_new_disks().or_else(|| files.gap_of_absent());
            caveat = (gap.is_none() && files.may_lack_buckets()).then_some(Coverage::CAVEAT);
            problems.extend(gap.map(|why| format!("the backup may not be complete ({why})")));
        }
        let buckets = files.buckets().ok_or_else(|| {
            refused(&format!("has no usable file ({}): use another backup", problems.join("; ")))
        })?;
        Ok(Backup { manifest, caveat, files, buckets, problems })
    }

    /// Writes the selected keys to stdout, and returns a summary for the user.
    pub fn export(mut self, selection: &Selection) -> Result<String, ImportError> {
        let mut out = io::stdout().lock();
        let keys = self.write_keys(&mut out, selection)?;
        let reason = self.why_incomplete();
        write_end(&mut out, keys, reason.as_deref())?;
        if let Some(reason) = reason {
            return Err(incomplete(keys, &reason));
        }
        let time = text::utc(self.manifest.time_ms());
        Ok(format!("complete: {} as of {time}", text::count(keys, "key")))
    }

    /// Writes all keys as an export that calls itself complete, so that its import fails only if it
    /// cannot store a key. Returns the number of keys.
    pub fn export_as_complete(&mut self, mut out: impl Write) -> Result<u64, ImportError> {
        let keys = self.write_keys(&mut out, &Selection::default())?;
        write_end(out, keys, None)?;
        Ok(keys)
    }

    /// Writes an export without its last line. Returns the number of keys.
    fn write_keys(&mut self, out: impl Write, selection: &Selection) -> Result<u64, Failure> {
        let source = json!({"cluster": self.manifest.cluster, "backup": self.manifest.name});
        let (mut header, time_ms) =
            (super::header(source, &self.buckets, &selection.buckets), self.manifest.time_ms());
        // An import compares this time with that of later writes.
        header["time_ms"] = time_ms.into();
        let (keys, problem) = write_keys(out, header, time_ms, |visit| {
            self.files.scan(|bucket, key| selection.has(bucket, key), visit)
        })?;
        self.problems.extend(problem);
        Ok(keys)
    }

    /// Why the written keys may differ from those that the cluster had.
    pub fn why_incomplete(&self) -> Option<String> {
        let problems = text::one_line(&self.problems.join("; "));
        (!problems.is_empty())
            .then(|| format!("{problems}, so values may be missing, old or deleted"))
    }
}
