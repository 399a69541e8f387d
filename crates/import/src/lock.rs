//! Lets the imports of one file run one after the other.
//!
//! An import writes the increments that a key lacks. Two imports that read the key at the same
//! moment would both write them, and double a counter.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

/// Waits for other imports of `path`. Later ones wait until the result is dropped.
pub(crate) fn take(path: &Path, note: fn(String)) -> io::Result<Option<File>> {
    // On Windows, the lock would also keep this import from reading the file.
    if cfg!(windows) || path.as_os_str() == "-" || !path.is_file() {
        return Ok(None);
    }
    let file = File::open(path)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            note(format!(
                "waiting until another import, or another program, unlocks {}",
                path.display()
            ));
            file.lock()?;
        }
        // Some network file systems lock only the files that are open for writing.
        Err(TryLockError::Error(_)) => return Ok(None),
    }
    Ok(Some(file))
}
