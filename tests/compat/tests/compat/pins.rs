//! Compares values with a file in `pinned/`, which has a line `name = value` for each.

use std::{collections::BTreeMap, env, fmt::Display, fs};

use data_encoding::HEXLOWER;

#[derive(Default)]
pub(crate) struct Pins(Vec<(String, String)>);

impl Pins {
    pub(crate) fn text(&mut self, name: impl Display, value: impl Display) {
        self.0.push((name.to_string(), value.to_string()));
    }

    pub(crate) fn bytes(&mut self, name: impl Display, bytes: &[u8]) {
        self.text(name, HEXLOWER.encode(bytes));
    }

    /// With `DYNKV_RECORD`, adds new names and drops untested ones. A value never changes.
    pub(crate) fn check(self, file: &str) {
        let path = format!("{}/pinned/{file}.txt", env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut untested: BTreeMap<_, _> = text.lines().map(name_and_value).collect();
        let mut added = String::new();
        for (name, value) in &self.0 {
            match untested.remove(name.as_str()) {
                Some(pinned) => assert_eq!(
                    value, pinned,
                    "{name} differs from {path}. Stored data and the last release rely on it, so \
                     `.ci/record` does not overwrite it: see tests/compat/README.md"
                ),
                None => added += &format!("{name} = {value}\n"),
            }
        }
        if env::var_os("DYNKV_RECORD").is_some() {
            let kept = text.lines().filter(|line| !untested.contains_key(name_and_value(line).0));
            let kept: String = kept.flat_map(|line| [line, "\n"]).collect();
            return fs::write(path, kept + &added).unwrap();
        }
        assert!(untested.is_empty(), "run `.ci/record` to drop {:?}", untested.keys());
        assert!(added.is_empty(), "run `.ci/record` to pin:\n{added}");
    }
}

fn name_and_value(line: &str) -> (&str, &str) {
    line.split_once(" = ").expect("a name and a value")
}
