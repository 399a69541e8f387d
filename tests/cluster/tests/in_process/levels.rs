//! The levels of checks in `docs/internals/testing.md`: the first is cheap to build, and no test is
//! left out.

use std::{collections::BTreeSet, fs, process::Command};

use dynkv_tests::process::run;

use crate::layout::{files_below, metadata};

/// The test binaries whose ignored tests `.ci/run` or `.ci/run long` runs.
const LATER: [&str; 5] = ["in_process", "processes", "scenarios", "models", "specification"];

/// The packages that cargo selects with these options, each with its features.
fn selected(options: &str) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(metadata().workspace_root).args(["tree", "--locked", "--prefix=none"]);
    let text = run(tree.arg("--format={p} [{f}]").args(options.split(' '))).ok();
    text.lines().map(|line| line.trim_end_matches(" (*)").into()).collect()
}

#[test]
fn commands_of_the_readme_share_their_build() {
    let (to_run, to_test) = (selected("--edges=no-dev"), selected("--workspace"));
    assert!(to_run.len() > 100, "{to_run:?}");
    let with_tests = |line: &String| {
        let package = line.split('[').next().unwrap();
        to_test.iter().find(|other| other.starts_with(package))
    };
    let twice: Vec<_> = to_run.difference(&to_test).filter_map(with_tests).collect();
    assert!(twice.is_empty(), "name these features in tests/cluster/Cargo.toml: {twice:#?}");
}

#[test]
fn each_test_is_in_some_level() {
    let metadata = metadata();
    let script = fs::read_to_string(metadata.workspace_root.join(".ci/run")).unwrap();
    for binary in LATER {
        assert!(script.contains(&format!("--test {binary}")), "{binary}");
    }
    let first_level = selected("--workspace --depth=0");
    for package in metadata.workspace_packages() {
        for target in package.targets.iter().filter(|target| target.is_test() && !target.test) {
            assert!(LATER.contains(&target.name.as_str()), "no step runs {}", target.src_path);
        }
        let files = files_below(package.manifest_path.parent().unwrap().as_std_path());
        for file in files.iter().filter(|file| file.extension().is_some_and(|it| it == "rs")) {
            let text = fs::read_to_string(file).unwrap();
            let ignores = text.lines().any(|line| line.trim_start().starts_with("#[ignore"));
            let is_in = |binary| {
                file.ancestors().any(|it| {
                    it.ends_with(format!("tests/{binary}")) && it.join("main.rs").exists()
                })
            };
            assert!(!ignores || LATER.iter().any(is_in), "no step runs all of {}", file.display());
        }
        // The next test is about this feature.
        for feature in package.features.keys().filter(|feature| *feature != "otel") {
            let line = first_level.iter().find(|it| it.starts_with(&format!("{} ", package.name)));
            let is_on = line.unwrap().split(['[', ',', ']']).any(|name| name == feature);
            assert!(is_on, "no step tests the feature {feature} of {}", package.name);
        }
    }
}

/// A filter that matches no test would pass.
#[test]
fn each_module_of_the_step_core_exists() {
    let root = metadata().workspace_root;
    let script = fs::read_to_string(root.join(".ci/run")).unwrap();
    let modules = script.split_once("\ncore=(").unwrap().1.split_once(')').unwrap().0;
    for module in modules.split_whitespace() {
        assert!(root.join(format!("tests/sim/tests/scenarios/{module}.rs")).exists(), "{module}");
    }
}

/// The first build lacks the feature `otel`, and the step `traces` runs only ignored tests.
#[test]
fn tests_of_traces_are_in_their_step() {
    let root = metadata().workspace_root;
    let count = |path, starts: &[&str]| {
        let text = fs::read_to_string(root.join(path)).unwrap();
        starts.iter().map(|start| text.matches(start).count()).sum::<usize>()
    };
    let (file, tests) = ("tests/cluster/tests/processes/traces.rs", ["#[test", "#[tokio::test"]);
    assert_eq!(count(file, &tests), count(file, &["#[ignore"]), "ignore each test in {file}");
    assert_eq!(count("crates/daemon/src/traces.rs", &tests), 0, "move these to {file}");
}
