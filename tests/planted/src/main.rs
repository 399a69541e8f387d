//! Writes all bugs into the copy of the sources that the argument names. `.ci/planted` calls this.

use std::{env, error::Error, fs, path::PathBuf, process::ExitCode};

fn main() -> ExitCode {
    match write_bugs() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn write_bugs() -> Result<(), Box<dyn Error>> {
    let copy = env::args_os().nth(1).map(PathBuf::from);
    // A checkout must never get the bugs.
    let Some(copy) = copy.filter(|copy| !copy.join(".ci").exists()) else {
        return Err("this program changes a copy of the sources: run .ci/planted".into());
    };
    for (path, text) in dynkv_planted::edited_files(&copy)? {
        fs::write(path, text)?;
    }
    Ok(())
}
