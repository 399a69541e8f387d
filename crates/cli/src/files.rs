//! The files that a user names, including `-` for stdin and stdout.

use std::io;
use std::path::{Path, PathBuf};

use dynkv_client::text_file;
pub(crate) use dynkv_daemon::files::{Access, read_text, write};

use crate::error::CliError;

/// Like [`write()`], for a path that the user has named: `-` is stdout.
pub(crate) fn output(path: &Path, bytes: &[u8], access: Access) -> Result<(), CliError> {
    if is_stdout(path) { print(bytes, access) } else { Ok(write(path, bytes, access)?) }
}

/// Writes to stdout, which the shell may have redirected to a file.
pub(crate) fn print(bytes: &[u8], access: Access) -> Result<(), CliError> {
    #[cfg(unix)]
    std::os::fd::AsFd::as_fd(&io::stdout())
        .try_clone_to_owned()
        .and_then(|stdout| dynkv_daemon::files::protect_redirected(&stdout.into(), access))
        .map_err(CliError::file("keep other users from reading", "standard output"))?;
    crate::output::data(bytes)
}

pub(crate) fn is_stdout(path: &Path) -> bool {
    path.as_os_str() == "-"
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
        return Ok(read_text(path)?);
    }
    text_file::read_from(io::stdin()).map_err(CliError::file("read", "standard input"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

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
