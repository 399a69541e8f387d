//! Files that commands write: complete, private where needed, and not overwritten by mistake.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use dynkv_client::text_file;

use crate::error::CliError;

/// Who may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Its owner only (on Unix).
    Private,
    /// Every user that the umask allows.
    Public,
}

/// Limit for the links that lead to a file, as in Linux.
const LINKS_MAX: usize = 40;

/// Like [`write()`], for a path that the user has named: `-` is stdout.
pub(crate) fn output(path: &Path, bytes: &[u8], access: Access) -> Result<(), CliError> {
    if is_stdout(path) { crate::output::data(bytes) } else { write(path, bytes, access) }
}

pub(crate) fn is_stdout(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Writes a whole file or nothing, durably. Creates missing folders, follows links, and writes into
/// devices and pipes. An existing file keeps its owner, and its mode unless it is private.
pub(crate) fn write(path: &Path, bytes: &[u8], access: Access) -> Result<(), CliError> {
    write_io(path, bytes, access).map_err(CliError::file("write", path))
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The place to which links lead, which need not exist. `None` for a file that a process has open,
/// such as `/dev/stdout`: that process would not see a replacement.
fn behind_links(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..=LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { return Ok(Some(path)) };
        let folder = folder_of(&path).canonicalize()?;
        if folder.starts_with("/proc") {
            return Ok(None);
        }
        path = folder.join(target);
    }
    Err(io::Error::other("too many links"))
}

/// Gives a new file the owner and the mode of the `old` one, as far as this user may.
#[cfg(unix)]
fn inherit(file: &fs::File, old: &fs::Metadata, access: Access) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
    // Another group must not get the rights of the former one.
    let kept = if fchown(file, None, Some(old.gid())).is_ok() { 0o777 } else { 0o707 };
    let mode = old.mode() & kept;
    if file.metadata()?.mode() & 0o777 != mode && access == Access::Public {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    if fchown(file, Some(old.uid()), None).is_err() {
        crate::output::note("the file belongs to you now, because only root can keep its owner");
    }
    Ok(())
}

fn write_io(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    // This also fails if the system forbids following a link, as in a shared folder.
    let old = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        old => Some(old?),
    };
    let is_regular = old.as_ref().is_none_or(fs::Metadata::is_file);
    let Some(path) = behind_links(path)?.filter(|_| is_regular) else {
        return fs::File::options().write(true).append(is_regular).open(path)?.write_all(bytes);
    };
    let folder = folder_of(&path);
    dynkv_node::create_dir_durably(folder)?;
    let mut options = tempfile::Builder::new();
    #[cfg(unix)]
    if access == Access::Public && old.is_none() {
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o666);
        options.permissions(mode);
    }
    #[cfg(not(unix))]
    let _ = access;
    // In the same folder: a rename is atomic only within one file system.
    let mut file = options.tempfile_in(folder)?;
    #[cfg(unix)]
    old.iter().try_for_each(|old| inherit(file.as_file(), old, access))?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    // The rename is durable only once the folder is synced.
    #[cfg(unix)]
    fs::File::open(folder)?.sync_all()?;
    Ok(())
}

/// Refuses to overwrite any of `paths`, unless `force`: an overwritten key is lost.
pub(crate) fn refuse_existing(paths: &[PathBuf], force: bool) -> Result<(), CliError> {
    match paths.iter().find(|path| path.exists()) {
        Some(path) if !force => Err(CliError::Refused(format!(
            "nothing was written, because {} exists: choose another place, or overwrite it with --force",
            path.display()
        ))),
        _ => Ok(()),
    }
}

/// Reads a text file, or standard input for `-`.
pub(crate) fn read_input(path: &Path) -> Result<String, CliError> {
    if path != Path::new("-") {
        return read_text(path);
    }
    let mut bytes = Vec::new();
    let read = io::stdin().read_to_end(&mut bytes).and_then(|_| text_file::decode(&bytes));
    read.map_err(CliError::file("read", "standard input"))
}

/// Reads a text file.
pub(crate) fn read_text(path: &Path) -> Result<String, CliError> {
    text_file::read(path).map_err(CliError::file("read", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_file_is_replaced_whole() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/b.key");
        write(&path, b"one", Access::Private).unwrap();
        write(&path, b"two", Access::Private).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        let files = fs::read_dir(path.parent().unwrap()).unwrap().count();
        assert_eq!(files, 1, "a temporary file was left behind");
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode(&path), 0o600);
            let public = folder.path().join("ca.pem");
            write(&public, b"", Access::Public).unwrap();
            fs::File::create(folder.path().join("any")).unwrap();
            assert_eq!(mode(&public), mode(&folder.path().join("any")));
        }
        let error = write(Path::new("/"), b"", Access::Public).unwrap_err();
        assert!(error.to_string().contains("cannot write"), "{error}");
    }

    #[test]
    fn existing_files_need_force() {
        let folder = tempfile::tempdir().unwrap();
        let (old, new) = (folder.path().join("old"), folder.path().join("new"));
        fs::write(&old, "").unwrap();
        let both = [new.clone(), old];
        assert!(refuse_existing(&both, false).unwrap_err().to_string().contains("--force"));
        assert!(refuse_existing(&both, true).is_ok() && refuse_existing(&[new], false).is_ok());
    }
}
