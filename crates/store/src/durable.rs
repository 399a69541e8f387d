//! Writes files so that they survive a power cut, also after an earlier sync has failed.
//!
//! After a failed sync, Linux keeps the unwritten pages in its cache and marks them as clean. They
//! can be read, and later syncs succeed without writing them.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
};

/// Makes the names in a folder durable.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Creates a directory and its parents, so that they survive a power failure.
///
/// # Errors
/// Those of the operating system.
pub fn create_dir_durably(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|folder| !folder.exists()).count();
    fs::create_dir_all(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(sync_folder)
}

/// Replaces a file by a new one, so that a crash leaves either the old or the new contents.
pub fn replace(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<File> {
    let new = folder.join(format!("{name}.new"));
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(new, folder.join(name))?;
    sync_folder(folder)?;
    Ok(file)
}

/// Drops the cached pages of a file, so that later reads show what the disk has.
///
/// This must precede a second attempt to write the same pages. Otherwise ext4 confirms their sync,
/// but leaves their blocks marked as unwritten, and returns zeros after the next mount.
pub(crate) fn drop_cache(file: &File) -> io::Result<()> {
    // Only clean pages are dropped. If this sync fails, later reads show which pages are lost.
    drop(file.sync_data());
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}
