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

    pub(crate) fn check(self, file: &str) {
        let path = format!("{}/pinned/{file}.txt", env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut pinned: BTreeMap<_, _> =
            text.lines().map(|line| line.split_once(" = ").unwrap()).collect();
        let mut added = String::new();
        for (name, value) in &self.0 {
            match pinned.remove(name.as_str()) {
                Some(released) => assert_eq!(value, released, "{name} differs from {path}"),
                None => added += &format!("{name} = {value}\n"),
            }
        }
        assert!(pinned.is_empty(), "no longer tested: {:?}", pinned.keys());
        if !added.is_empty() {
            assert!(env::var_os("DYNKV_RECORD").is_some(), "pin with DYNKV_RECORD=1:\n{added}");
            fs::write(path, text + &added).unwrap();
        }
    }
}
