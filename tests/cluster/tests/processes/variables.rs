//! The environment variables of `dyn`.

use std::path::Path;

use dynkv_tests::process::{command, run};

use crate::DYN;

/// The names in the reference of settings, whose own test checks that none is missing.
fn variables() -> impl Iterator<Item = &'static str> {
    let is_name = |word: &&str| {
        word.starts_with(char::is_uppercase)
            && word.chars().all(|it| it.is_uppercase() || it == '_')
    };
    include_str!("../../../../docs/reference/settings.md").split('`').filter(is_name)
}

#[test]
fn empty_variables_count_as_unset() {
    assert!(variables().any(|name| name == "DYN_CLUSTER"));
    let home = tempfile::tempdir().unwrap();
    // Not even root can put a temporary file there.
    let read_only = if cfg!(target_os = "linux") { Path::new("/proc") } else { home.path() };
    for line in [
        "get k",
        "snapshot backup --to backups",
        "import - --bucket b --key k --dry-run",
        "gateway --http 127.0.0.1:0",
        "node start",
    ] {
        let mut dyn_ = command(DYN, home.path());
        dyn_.current_dir(read_only).args(line.split(' '));
        for name in variables() {
            dyn_.env_remove(name);
        }
        let unset = run(&mut dyn_);
        let empty = run(dyn_.envs(variables().map(|name| (name, ""))));
        assert_eq!(empty, unset, "{line}");
    }
}
