//! Recognises the files of backups, snapshots and stores, which must not become values.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use dynkv_admin::text::quoted;
use walkdir::WalkDir;

use super::packed::unpacked;

/// Enough to recognise a snapshot or a manifest.
const START_BYTES: u64 = 64;

/// Whether a file that begins with `start` is the snapshot of a node.
pub(super) fn is_snapshot(start: &[u8]) -> bool {
    let rest = start.strip_prefix(b"dynkv snapshot ").unwrap_or_default();
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    digits > 0 && rest.get(digits) == Some(&b'\n')
}

/// Whether a file that begins with `start` is the manifest of a backup.
pub(super) fn is_manifest(start: &[u8]) -> bool {
    let members = start.strip_prefix(b"{").unwrap_or_default();
    members.trim_ascii_start().starts_with(b"\"dynkv_backup\"")
}

/// Refuses a folder with a backup, a snapshot or a store at any depth, and a folder inside a store.
///
/// Paths that cannot be read are left to the import, which names them.
pub(crate) fn check_folder(root: &Path) -> io::Result<()> {
    let absolute = root.canonicalize()?;
    let around = absolute.ancestors().skip(1).filter(|it| is_store(it)).map(PathBuf::from);
    let below = WalkDir::new(root).sort_by_file_name().into_iter().flatten();
    // The import follows no link below the root.
    let below = below.filter(|it| it.depth() == 0 || !it.path_is_symlink());
    for path in around.chain(below.map(walkdir::DirEntry::into_path)) {
        if let Some(problem) = problem(&path) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
    }
    Ok(())
}

/// Says what `path` is and how to get its keys, if it is a backup, a snapshot or a store.
fn problem(path: &Path) -> Option<String> {
    const RESTORE: &str = "restore it with `dyn snapshot restore`, or ";
    let (what, restore) = if !path.is_dir() {
        is_snapshot(&start_of(path)).then_some(("the snapshot of a dynkv node", RESTORE))?
    } else if is_store(path) || is_store(&path.join("store")) {
        ("the store of a dynkv node", "")
    } else if has_manifest(path) {
        ("a backup of dynkv", RESTORE)
    } else {
        return None;
    };
    let name = path.to_string_lossy();
    let word = quoted(&name);
    Some(format!("{name} is {what}: {restore}import the output of `dyn export --from {word}`"))
}

fn has_manifest(folder: &Path) -> bool {
    let names = ["manifest.json", "manifest.partial"];
    names.iter().any(|name| is_manifest(&start_of(&folder.join(name))))
}

fn is_store(folder: &Path) -> bool {
    folder.join("keyspaces").is_dir() && start_of(&folder.join("version")).starts_with(b"FJL")
}

/// The first bytes of a file that may be compressed. Empty if it cannot be read.
fn start_of(path: &Path) -> Vec<u8> {
    let mut start = Vec::new();
    // Opening a pipe would wait for its writer.
    if path.is_file() {
        let file = File::open(path).and_then(unpacked);
        drop(file.and_then(|file| file.take(START_BYTES).read_to_end(&mut start)));
    }
    start
}
