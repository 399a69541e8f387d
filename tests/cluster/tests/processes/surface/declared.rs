//! Commands, flags, settings, the gRPC messages and the Python package.

use std::{fs, process::Command};

use dynkv_tests::process::run;

use super::{facts::Facts, shell::Shell};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[test]
fn commands_keep_their_flags_and_settings() {
    let mut shell = Shell::new();
    read_help(&mut shell, "");
    shell.run("cert ca --cluster shop --dir ca").ok();
    shell.run("cert client c --role reader --ca ca --seed 127.0.0.1:7401 --out c.toml").ok();
    let cluster_file = fs::read_to_string(shell.dir.path().join("c.toml")).unwrap();
    // A unit test checks that a node accepts each setting of the template.
    let template = shell.run("node config").ok();
    for (topic, text) in [("cluster file", cluster_file), ("node.toml", template)] {
        let settings = text.lines().filter_map(|line| line.split_once(" = "));
        for (name, _) in settings.filter(|(name, _)| !name.contains(' ')) {
            shell.facts.add(topic, name.trim_start_matches('#'));
        }
    }
    shell.facts.check("commands");
}

/// Notes what the help of a command and of its subcommands lists.
fn read_help(shell: &mut Shell, command: &str) {
    let topic = format!("dyn{command}");
    // Descriptions continue on lines that are indented further than any flag.
    let help = shell.run(&format!("{command} -h")).ok().replace("\n       ", "  ");
    let (mut section, mut arguments) = ("", 0);
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        if let Some(usage) = line.strip_prefix("Usage: ") {
            let words = usage.split("  ").next().unwrap().split(' ');
            let required = words.filter(|word| word.starts_with(['-', '<']));
            let required = required.map(|word| if word.starts_with('<') { "VALUE" } else { word });
            let required: Vec<_> = required.collect();
            shell.facts.add(&topic, &format!("requires [{}]", required.join(" ")));
        }
        if !line.starts_with(' ') {
            section = if line.ends_with(" commands:") { "Commands:" } else { line };
            continue;
        }
        let (head, text) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
        let names: Vec<String> = match section {
            "Commands:" if head == "help" => continue,
            "Commands:" => {
                read_help(shell, &format!("{command} {head}"));
                continue;
            }
            "Examples:" => continue,
            "Exit codes:" => vec![format!("exit code {head}")],
            "Environment:" => vec![format!("env {head}")],
            "Arguments:" => {
                arguments += 1;
                vec![format!("argument {arguments}")]
            }
            _ if !command.is_empty() && ["-h, --help", "-V, --version"].contains(&head) => continue,
            _ => {
                let value = if head.contains(" <") { " VALUE" } else { "" };
                let flags = head.split([' ', ',', '[']).filter(|word| word.starts_with('-'));
                flags.map(|flag| format!("{flag}{value}")).collect()
            }
        };
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for name in names {
            shell.facts.add(&topic, &name);
            for kind in ["env", "default", "possible values"] {
                let Some((_, rest)) = text.split_once(&format!("[{kind}: ")) else { continue };
                let values: Vec<_> = rest.split(']').next().unwrap().split(", ").collect();
                // A default of several words is an explanation.
                if values.iter().all(|value| !value.contains(' ')) {
                    for value in values {
                        shell.facts.add(&topic, &format!("{name}, {kind} {value}"));
                    }
                }
            }
        }
    }
}

#[test]
fn proto_keeps_its_methods_and_fields() {
    let text = fs::read_to_string(format!("{ROOT}/crates/http/proto/store.proto")).unwrap();
    let (mut facts, mut scope) = (Facts::default(), Vec::new());
    for line in text.lines().map(|line| line.split("//").next().unwrap().trim()) {
        if let Some(opened) = line.strip_suffix(" {") {
            scope.push(opened);
        } else if line == "}" {
            scope.pop();
        } else if let Some(statement) = line.strip_suffix(';') {
            facts.add(&if scope.is_empty() { "file".into() } else { scope.join(", ") }, statement);
        }
    }
    facts.check("proto");
}

#[test]
fn python_package_keeps_its_names() {
    if Command::new("python3").arg("--version").output().is_err() {
        return dynkv_tests::skip("python3 is not installed");
    }
    let script = format!("{ROOT}/clients/python/tests/list_api.py");
    let path = format!("{ROOT}/clients/python/src");
    let listed = run(Command::new("python3").args(["-B", &script]).env("PYTHONPATH", path)).ok();
    let mut facts = Facts::default();
    for (name, fact) in listed.lines().filter_map(|line| line.split_once(": ")) {
        facts.add(name, fact);
    }
    facts.check("python");
}
