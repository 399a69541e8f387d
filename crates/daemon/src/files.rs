//! Reads and writes whole files. A written file is complete, and private where needed.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use dynkv_admin::AdminError;
use dynkv_client::text_file;
use dynkv_client::whole_file::{self, folder_of, sync};

/// Who may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Its owner only (on Unix).
    Private,
    /// Every user that the umask allows.
    Public,
}

/// Limit for the links that lead to a file, as in Linux.
const LINKS_MAX: usize = 40;

/// Closes a file with `Private` contents to other users, if they all can read it.
///
/// With the usual umask, the shell's `>` creates a file that every user can read. A file that only
/// a group can read was set up on purpose, and keeps its mode.
#[cfg(unix)]
pub fn protect_redirected(file: &fs::File, access: Access) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let metadata = file.metadata()?;
    let is_open_to_all = metadata.permissions().mode() & 0o004 != 0;
    if access == Access::Private && metadata.is_file() && is_open_to_all {
        file.set_permissions(PermissionsExt::from_mode(0o600))?;
    }
    Ok(())
}

/// Writes a whole file durably, or leaves the old one. Creates missing folders, follows links, and
/// writes into devices and pipes. An existing file keeps its owner. Unless it is private, it also
/// keeps its group, mode, ACL and hard links.
pub fn write(path: &Path, bytes: &[u8], access: Access) -> Result<(), AdminError> {
    write_io(path, bytes, access).map_err(AdminError::file("write", path))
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

fn write_io(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    // This also fails if the system forbids following a link, as in a shared folder.
    let old = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        old => Some(old?),
    };
    let is_regular = old.as_ref().is_none_or(fs::Metadata::is_file);
    let Some(path) = behind_links(path)?.filter(|_| is_regular) else {
        let mut file = fs::File::options().write(true).append(is_regular).open(path)?;
        #[cfg(unix)]
        protect_redirected(&file, access)?;
        return file.write_all(bytes);
    };
    let folder = folder_of(&path);
    dynkv_store::durable::create_dir_durably(folder)?;
    // Only a replacement is atomic, so it comes first. It fails for a mounted file, in a folder
    // that the user cannot write, and if the new file would have other rights than the old one.
    match replace(&path, old.as_ref(), bytes, access) {
        Err(_) if old.is_some() => overwrite(&path, bytes, access),
        Err(error) => Err(error),
        // The rename is durable only once the folder is synced. A user who may not list the folder
        // cannot sync it, and neither can Windows.
        Ok(()) => match fs::File::open(folder) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            folder => sync(&folder?),
        },
    }
}

/// Writes a new file and renames it to `path`. After an error the `old` file is unchanged.
fn replace(
    path: &Path,
    old: Option<&fs::Metadata>,
    bytes: &[u8],
    access: Access,
) -> io::Result<()> {
    let mode = if access == Access::Public && old.is_none() { 0o666 } else { 0o600 };
    whole_file::replace(path, bytes, mode, |file, temporary| {
        let Some(old) = old else { return Ok(()) };
        let keeps_rights = inherit(file, old, access)?
            && (access == Access::Private || attributes(temporary)? == attributes(path)?);
        if keeps_rights { Ok(()) } else { Err(io::ErrorKind::Unsupported.into()) }
    })
}

/// Gives a new file the owner and the mode of the `old` one. Returns whether it can replace that.
#[cfg(unix)]
fn inherit(file: &fs::File, old: &fs::Metadata, access: Access) -> io::Result<bool> {
    use std::os::unix::fs::{MetadataExt, fchown};
    if access == Access::Private {
        // The group of a private file has no rights, so it may change.
        let _ = fchown(file, None, Some(old.gid()));
        return fchown(file, Some(old.uid()), None).map(|()| true);
    }
    fchown(file, Some(old.uid()), Some(old.gid()))?;
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(old.mode() & 0o777))?;
    Ok(old.nlink() == 1 && file.metadata()?.mode() == old.mode())
}

#[cfg(not(unix))]
fn inherit(_: &fs::File, _: &fs::Metadata, _: Access) -> io::Result<bool> {
    Ok(true)
}

/// The names and values of the extended attributes of a file, which include its ACL.
#[cfg(target_os = "linux")]
fn attributes(path: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    /// The limit of Linux for the list of names, and for one value.
    const BYTES_MAX: usize = 64 * 1024;
    let mut names = vec![0; BYTES_MAX];
    let length = match rustix::fs::listxattr(path, &mut names[..]) {
        Err(rustix::io::Errno::NOTSUP) => 0,
        length => length?,
    };
    let mut all = Vec::new();
    let mut value = vec![0; BYTES_MAX];
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let length = rustix::fs::getxattr(path, name, &mut value[..])?;
        all.push((name.to_vec(), value[..length].to_vec()));
    }
    all.sort();
    Ok(all)
}

/// Other systems do not show an ACL as an attribute, so any file may have one.
#[cfg(not(target_os = "linux"))]
fn attributes(_: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Writes into an existing file, as the shell does. After an error it restores the old bytes.
fn overwrite(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    if access == Access::Private {
        #[cfg(unix)]
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    }
    let write_at = |offset: u64, bytes: &[u8]| {
        (&file).seek(SeekFrom::Start(offset))?;
        (&file).write_all(bytes)?;
        sync(&file)
    };
    let old_length = file.metadata()?.len();
    let new_length = bytes.len() as u64;
    let (head, tail) = bytes.split_at(old_length.min(new_length) as usize);
    // The file grows first, so that a full disk or a limit strikes before an old byte has changed.
    let grown = file.set_len(old_length.max(new_length)).and_then(|()| write_at(old_length, tail));
    if grown.is_err() {
        return file.set_len(old_length).and(grown);
    }
    // Old bytes need new space, too, in a sparse file or on a file system that copies on write.
    // They cannot be saved if the user may only write the file.
    let mut old_head = Vec::new();
    let _ = fs::File::open(path).and_then(|old| old.take(new_length).read_to_end(&mut old_head));
    if let Err(error) = write_at(0, head) {
        let _ = file.set_len(old_length);
        let _ = write_at(0, &old_head[..old_head.len().min(head.len())]);
        return Err(error);
    }
    file.set_len(new_length)?;
    sync(&file)
}

/// Reads a text file.
pub fn read_text(path: &Path) -> Result<String, AdminError> {
    text_file::read(path).map_err(AdminError::file("read", path))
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
    #[cfg(unix)]
    fn hard_links_see_longer_and_shorter_contents() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let link = folder.path().join("link");
        fs::write(&path, "old").unwrap();
        fs::hard_link(&path, &link).unwrap();
        for text in ["a longer text", "short", "", "again"] {
            write(&path, text.as_bytes(), Access::Public).unwrap();
            assert_eq!(fs::read_to_string(&link).unwrap(), text);
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn plain_file_is_replaced_in_one_step() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        fs::write(&path, "old").unwrap();
        let reader = fs::File::open(&path).unwrap();
        write(&path, b"new", Access::Public).unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn file_neither_loses_nor_gains_an_acl() {
        // user::rw-, user:4711:rw-, group::---, mask::rw-, other::---
        let acl = b"\x02\0\0\0\x01\0\x06\0\xff\xff\xff\xff\x02\0\x06\0\x67\x12\0\0\
            \x04\0\0\0\xff\xff\xff\xff\x10\0\x06\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
        for (holder, name) in [("file", "access"), (".", "default")] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("file");
            fs::write(&path, "old").unwrap();
            let name = format!("system.posix_acl_{name}");
            let flags = rustix::fs::XattrFlags::empty();
            if let Err(error) = rustix::fs::setxattr(folder.path().join(holder), name, acl, flags) {
                assert_eq!(error, rustix::io::Errno::NOTSUP);
                assert!(std::env::var_os("CI").is_none(), "CI must not skip this test: no ACLs");
                // The test harness would hide what `eprintln!` prints.
                let line = b"SKIPPED: file_neither_loses_nor_gains_an_acl: no ACLs here\n";
                return io::stderr().write_all(line).unwrap();
            }
            let rights = || (attributes(&path).unwrap(), path.metadata().unwrap().permissions());
            let before = rights();
            write(&path, b"new", Access::Public).unwrap();
            assert_eq!(rights(), before);
            assert_eq!(fs::read(&path).unwrap(), b"new");
        }
    }
}
