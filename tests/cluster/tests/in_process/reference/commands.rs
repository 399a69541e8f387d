//! The reference of commands, from clap's definition of the command line.

use std::cmp::Reverse;

use clap::{Arg, Command};

use super::{
    page::{Page, code, escaped, sentence},
    source::between,
};

const INTRODUCTION: &str = "
# Commands

This page describes every command of `dyn` with its arguments and options. `dyn COMMAND --help`
prints the same text. For example:

```sh
dyn put carts/alice '2 apples' --ttl 30m
dyn get carts/alice --json
```

Data goes to stdout, and everything else goes to stderr. An option without a value, such as
`--json`, is off unless you give it. A size is a number of bytes, or has a unit: `256MiB`, `1.5GB`.
A time is a number of seconds, or has a unit: `500ms`, `90s`, `7d`. [Settings](settings.md)
describes the files and the environment variables that `dyn` reads.
";

const TITLES: [&str; 4] = ["argument", "meaning", "default", "variable"];

/// An argument that this many commands take is described under "Shared arguments".
const SHARING_COMMANDS_MIN: usize = 6;

/// The whole command line, with the arguments that commands inherit.
pub(super) fn definition() -> Command {
    let mut root = dynkv_cli::command().disable_help_subcommand(true);
    root.build();
    root
}

/// An argument or an option. Its texts are Markdown.
#[derive(Clone, PartialEq)]
pub(super) struct Argument {
    /// The name of an option, without dashes.
    pub(super) long: String,
    pub(super) usage: String,
    pub(super) meaning: String,
    pub(super) default: String,
    pub(super) variable: String,
    /// The usage without the value of an option.
    name: String,
}

impl Argument {
    fn new(arg: &Arg) -> Argument {
        let help = arg.get_long_help().or(arg.get_help());
        let help = help.unwrap_or_else(|| panic!("{arg} needs a doc comment")).to_string();
        // A default that the command computes is described at the end of the help.
        let (help, described) = help.split_once("[default: ").unwrap_or((&help, ""));
        let (described, after) = described.rsplit_once(']').unwrap_or_default();
        let mut meaning = sentence(&escaped(&format!("{}{after}", help.trim_end())));
        let takes_values = arg.get_action().takes_values();
        let mut values = arg.get_possible_values();
        values.retain(|it| takes_values && !it.is_hide_set() && !arg.is_hide_possible_values_set());
        let values = values.iter().map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({})", value.get_name(), escaped(&help.to_string())),
            None => code(value.get_name()),
        });
        let values = values.collect::<Vec<_>>().join(", ");
        if !values.is_empty() {
            meaning += &format!(" Values: {values}.");
        }
        let defaults: Vec<_> =
            arg.get_default_values().iter().map(|it| it.to_string_lossy()).collect();
        let default = match described {
            "" if arg.is_required_set() => "required".into(),
            "" if takes_values => code(&defaults.join(",")),
            _ => escaped(described),
        };
        let short = arg.get_short().filter(|_| arg.get_long().is_some());
        Argument {
            long: arg.get_long().unwrap_or_default().into(),
            usage: short.map_or_else(|| format!("`{arg}`"), |short| format!("`-{short}`, `{arg}`")),
            meaning,
            default,
            variable: code(&arg.get_env().unwrap_or_default().to_string_lossy()),
            name: code(arg.to_string().split(' ').next().unwrap_or_default()),
        }
    }

    /// Those that the help of `command` shows, except for `--help` and `--version`.
    pub(super) fn all_of(command: &Command) -> Vec<Argument> {
        let is_standard = |arg: &Arg| matches!(arg.get_long(), Some("help" | "version"));
        let mut shown: Vec<_> = command.get_arguments().collect();
        shown.retain(|arg| !arg.is_hide_set() && !is_standard(arg));
        shown.sort_by_key(|arg| (!arg.is_positional(), arg.get_help_heading().is_some()));
        shown.into_iter().map(Argument::new).collect()
    }
}

pub(super) fn add_table(page: &mut Page, arguments: &[Argument]) {
    let row =
        |it: &Argument| [&it.usage, &it.meaning, &it.default, &it.variable].map(String::clone);
    page.table(TITLES, &arguments.iter().map(row).collect::<Vec<_>>());
}

/// The commands below `command`, each before its own subcommands.
pub(super) fn below(command: &Command) -> Vec<&Command> {
    let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
    shown.flat_map(|it| [it].into_iter().chain(below(it))).collect()
}

pub(super) fn page() -> Page {
    let (mut page, root) = (Page::default(), definition());
    page.add(INTRODUCTION);
    add_index(&mut page, &root);

    page.add("## Exit codes");
    let help = root.get_after_help().expect("exit codes").to_string();
    let codes = between(&help, "Exit codes:\n", "\n\n").lines();
    let codes = codes.filter_map(|line| line.trim().split_once(' '));
    let rows: Vec<_> = codes.map(|(code, meaning)| [code.into(), escaped(meaning)]).collect();
    page.table(["code", "meaning"], &rows);

    page.add("## Shared arguments");
    page.paragraph("Each command names the shared arguments that it takes.");
    let shared = shared_arguments(&root);
    add_table(&mut page, &shared);

    let mut sections =
        vec![Section { label: "[Shared arguments](#shared-arguments)".into(), arguments: shared }];
    for command in below(&root) {
        add_command(&mut page, command, &mut sections);
    }
    page
}

/// A part of the page to which later commands refer, instead of repeating its arguments.
struct Section {
    label: String,
    arguments: Vec<Argument>,
}

/// The arguments that many commands take. Only the most frequent meaning of a name is shared.
fn shared_arguments(root: &Command) -> Vec<Argument> {
    let all: Vec<_> = below(root).into_iter().flat_map(Argument::all_of).collect();
    let count = |argument: &Argument| all.iter().filter(|it| *it == argument).count();
    let mut shared = all.clone();
    shared.retain(|it| count(it) >= SHARING_COMMANDS_MIN);
    shared.sort_by_cached_key(|it| (it.name.clone(), Reverse(count(it))));
    shared.dedup_by_key(|it| it.name.clone());
    shared
}

fn link(text: &str, command: &Command) -> String {
    format!("[`{text}`](#{})", name(command).replace(' ', "-"))
}

fn name(command: &Command) -> &str {
    command.get_bin_name().expect("a built command")
}

/// The subcommands of `command`, with links.
fn add_index(page: &mut Page, command: &Command) {
    let row = |it: &Command| {
        let about = it.get_about().unwrap_or_else(|| panic!("{} needs a doc comment", name(it)));
        [link(name(it), it), sentence(&escaped(&about.to_string()))]
    };
    let rows: Vec<_> = command.get_subcommands().filter(|it| !it.is_hide_set()).map(row).collect();
    page.table(["command", "purpose"], &rows);
}

fn add_command(page: &mut Page, command: &Command, sections: &mut Vec<Section>) {
    page.add(&format!("{} {}", "#".repeat(name(command).split(' ').count()), name(command)));
    let about = command.get_long_about().or(command.get_about());
    let after = command.get_after_long_help().or(command.get_after_help());
    let texts: Vec<_> = about.into_iter().chain(after).map(ToString::to_string).collect();
    for (at, paragraph) in texts.iter().flat_map(|text| text.split("\n\n")).enumerate() {
        match at {
            0 => page.paragraph(&sentence(&escaped(paragraph))),
            // An example or a table, whose lines must stay as they are.
            _ if paragraph.lines().any(|it| it.starts_with("  ")) => page.code("text", paragraph),
            _ => page.paragraph(&escaped(paragraph)),
        }
    }
    let usage = command.clone().render_usage().to_string().replace("Usage:", "");
    page.code("text", &usage.lines().map(str::trim).collect::<Vec<_>>().join("\n"));

    add_arguments(page, command, sections);
    if command.has_subcommands() {
        let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
        let links: Vec<_> = shown.map(|it| link(it.get_name(), it)).collect();
        page.paragraph(&format!("Subcommands: {}.", links.join(", ")));
    }
}

/// Describes the arguments that no earlier section describes, and links to the others.
fn add_arguments(page: &mut Page, command: &Command, sections: &mut Vec<Section>) {
    let mut arguments = Argument::all_of(command);
    let mut references = Vec::new();
    for section in sections.iter() {
        let described = arguments.iter().filter(|it| section.arguments.contains(it));
        let names: Vec<_> = described.map(|it| it.name.as_str()).collect();
        if !names.is_empty() {
            references.push(format!("{}: {}.", section.label, names.join(", ")));
        }
        arguments.retain(|it| !section.arguments.contains(it));
    }
    if !arguments.is_empty() {
        add_table(page, &arguments);
    }
    if !references.is_empty() {
        page.paragraph(&references.join(" "));
    }
    let label = format!("As in {}", link(name(command), command));
    sections.push(Section { label, arguments });
}
