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

/// Writes a whole file or nothing, durably. Creates missing folders.
pub(crate) fn write(path: &Path, bytes: &[u8], access: Access) -> Result<(), CliError> {
    write_io(path, bytes, access).map_err(CliError::file("write", path))
}

fn write_io(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    dynkv_node::create_dir_durably(folder)?;
    let mut options = tempfile::Builder::new();
    #[cfg(unix)]
    if access == Access::Public {
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o666);
        options.permissions(mode);
    }
    #[cfg(not(unix))]
    let _ = access;
    // In the same folder: a rename is atomic only within one file system.
    let mut file = options.tempfile_in(folder)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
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
