//! Replaces a file in one step, so that neither a reader nor a crash finds a part of it.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

/// Writes `bytes` to a new file, syncs it, and renames it to `path`. A link at `path` is replaced,
/// and not followed. The caller creates the folder, and syncs it if the rename must be durable.
///
/// On Unix the new file has `mode`, less the umask. `prepare` gets the file and its temporary path
/// while it is empty, and may change its rights or refuse them.
///
/// # Errors
/// Those of the operating system and of `prepare`. An existing file is unchanged then.
pub fn replace(
    path: &Path,
    bytes: &[u8],
    mode: u32,
    prepare: impl FnOnce(&fs::File, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let mut options = tempfile::Builder::new();
    #[cfg(unix)]
    options.permissions(std::os::unix::fs::PermissionsExt::from_mode(mode));
    // In the same folder: a rename is atomic only within one file system.
    let mut file = options.tempfile_in(folder_of(path))?;
    prepare(file.as_file(), file.path())?;
    file.write_all(bytes)?;
    sync(file.as_file())?;
    file.persist(path)?;
    Ok(())
}

/// The folder that contains `path`; `.` for a bare name.
pub fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Makes a file or a folder durable, unless its file system has no such operation.
///
/// # Errors
/// Those of the operating system.
pub fn sync(file: &fs::File) -> io::Result<()> {
    match file.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}
