//! The commands that messages propose.

use std::fs;

use clap::{Command, error::ErrorKind};

use crate::layout::{files_below, metadata};

/// Takes any text for a value, because messages have placeholders.
fn lenient(command: Command) -> Command {
    let any = |arg: clap::Arg| match arg.get_action().takes_values() {
        true => arg.value_parser(clap::value_parser!(String)),
        false => arg,
    };
    command.mut_args(any).mut_subcommands(lenient)
}

/// A command with a value must be whole. One without only names a command or an option.
fn check(root: &mut Command, line: &str) -> Result<(), String> {
    let words = line.split(" > ").next().unwrap().trim_end_matches("{}").split_whitespace();
    let words = Vec::from_iter(words);
    let mut command = &*root;
    let mut rest = words[1..]
        .iter()
        .skip_while(|it| command.find_subcommand(it).map(|it| command = it).is_some());
    let is_whole = rest.any(|word| !word.starts_with('-'));
    let Err(error) = root.try_get_matches_from_mut(&words) else { return Ok(()) };
    match error.kind() {
        ErrorKind::DisplayHelp => Ok(()),
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand => {
            Err(format!("{line}: {error}"))
        }
        _ if is_whole => Err(format!("{line}: {error}")),
        _ => Ok(()),
    }
}

#[test]
fn each_proposed_command_parses() {
    let mut command = lenient(dynkv_cli::command());
    assert!(check(&mut command, "dyn cert client NAME --ca ca --seed S --out FILE").is_err());
    assert!(check(&mut command, "dyn ring show --typo").is_err());
    let root = metadata().workspace_root;
    let (mut count, mut wrong) = (0, Vec::new());
    for folder in ["crates", "clients", "ops/prometheus"] {
        let mut paths = files_below(root.join(folder).as_std_path());
        paths.retain(|it| {
            matches!(it.extension().and_then(|it| it.to_str()), Some("rs" | "js" | "py" | "yml"))
        });
        for path in paths {
            let text = fs::read_to_string(path).unwrap();
            let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            let quoted = lines.flat_map(|line| line.split_inclusive('`').skip(1));
            for line in
                quoted.filter(|it| it.starts_with("dyn ")).filter_map(|it| it.strip_suffix('`'))
            {
                count += 1;
                wrong.extend(check(&mut command, line).err());
            }
        }
    }
    assert!(count > 200 && wrong.is_empty(), "of {count}:\n{}", wrong.join("\n"));
}
