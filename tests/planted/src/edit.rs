//! Writes the bugs into the texts of source files.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs,
    ops::Range,
    path::{Path, PathBuf},
};

use crate::bugs;

/// Takes the place of the lints in the manifest of a crate with bugs.
const MANIFEST: &str = r#"
[lints.rust]
unused = "allow"

[dependencies.dynkv-planted]
path = "../../tests/planted"
"#;

/// The files below `root` that change when all bugs are written into them, with their new texts.
///
/// # Errors
/// One line for each edit that does not fit its file.
pub fn edited_files(root: &Path) -> Result<BTreeMap<PathBuf, String>, String> {
    let mut files = BTreeMap::new();
    let mut errors = Vec::new();
    let mut edit = |name: &str, file: &str, old: &str, new: &str| {
        if let Err(error) = replace(&mut files, root.join(file), old, new) {
            errors.push(format!("{name}: {file}: {error}"));
        }
    };
    let mut crates = BTreeSet::new();
    for (bug, edits) in bugs::all() {
        let switch = format!("dynkv_planted::Bug::{bug:?}.is_planted()");
        for bugs::Edit { file, old, new } in *edits {
            let (name, file) = file.split_once('/').unwrap_or((file, ""));
            crates.insert(name);
            edit(bug.0, &format!("crates/{name}/src/{file}"), old, &new.replace("$on", &switch));
        }
    }
    for name in crates {
        edit("edit.rs", &format!("crates/{name}/Cargo.toml"), "[lints] workspace = true", MANIFEST);
    }
    edit("edit.rs", "tests/planted/src/lib.rs", "bool = false", "bool = true");
    if errors.is_empty() { Ok(files) } else { Err(errors.join("\n")) }
}

fn replace(
    files: &mut BTreeMap<PathBuf, String>,
    path: PathBuf,
    old: &str,
    new: &str,
) -> Result<(), String> {
    let text = match files.entry(path) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => {
            let text = fs::read_to_string(entry.key()).map_err(|error| error.to_string())?;
            entry.insert(text)
        }
    };
    let places = places_of(old, text);
    let [place] = &places[..] else {
        return Err(format!("`{old}` must occur once, not {} times", places.len()));
    };
    let new = new.replace("$old", &text[place.clone()]);
    text.replace_range(place.clone(), &new);
    Ok(())
}

/// Where `text` has the words of `wanted`, with any white space between them.
fn places_of(wanted: &str, text: &str) -> Vec<Range<usize>> {
    let first = wanted.split_whitespace().next().unwrap_or_default();
    let place = |(start, _)| {
        let mut rest = &text[start..];
        for word in wanted.split_whitespace() {
            rest = rest.trim_start().strip_prefix(word)?;
        }
        Some(start..text.len() - rest.len())
    };
    text.match_indices(first).filter_map(place).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn each_text_occurs_once() {
        if let Err(errors) = edited_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")) {
            panic!("{errors}\nAdapt these bugs in tests/planted/src/bugs to the changed code.");
        }
    }

    #[test]
    fn each_text_of_a_mutation_occurs_once() {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.ci/mutations");
        let checked = Command::new(script).arg("--texts").output().unwrap();
        let errors = String::from_utf8_lossy(&checked.stderr);
        assert!(checked.status.success(), "{errors}Adapt .ci/mutations to the changed code.");
    }

    #[test]
    fn edit_needs_one_place_and_keeps_its_line_breaks() {
        let mut files = BTreeMap::from([("a.rs".into(), "a\n    && b; c; c;".to_owned())]);
        let mut edit = |old, new| replace(&mut files, "a.rs".into(), old, new);
        assert_eq!(edit("a && b", "($old) || d"), Ok(()));
        assert_eq!(edit("c;", ""), Err("`c;` must occur once, not 2 times".into()));
        assert_eq!(edit("e", ""), Err("`e` must occur once, not 0 times".into()));
        assert_eq!(files[Path::new("a.rs")], "(a\n    && b) || d; c; c;");
    }
}
