//! The groups of commands in `dyn --help`, and the examples of single commands.

use clap::Command;

use crate::text::wrapped;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Data", &["put", "get", "delete", "ls", "touch", "map", "counter", "watch", "bucket"]),
    ("Backup and import", &["snapshot", "export", "import"]),
    ("Inspection", &["diag", "status", "ring", "top", "metrics"]),
    ("Replication", &["hints", "merkle", "repair", "verify", "compact", "transfers"]),
    ("Setup", &["dev", "cluster", "cert", "node", "gateway"]),
    ("Other", &["bench", "completions", "man"]),
];

/// A test runs the examples of each command in a shell, after `dyn put carts/alice milk`.
const EXAMPLES: [(&str, &[&str]); 14] = [
    (
        "put",
        &[
            "dyn put carts/alice '2 apples'",
            "date | dyn put cache/today - --ttl 30m",
            "dyn put -- notes/1 \"$text\"",
            "date > today.txt; dyn put notes/2 --file today.txt",
        ],
    ),
    (
        "get",
        &[
            "dyn get carts/alice",
            "dyn get carts/alice -o cart.txt",
            "dyn ls carts | dyn get --stdin --json",
        ],
    ),
    (
        "delete",
        &[
            "dyn delete carts/alice",
            "dyn ls cache | dyn delete --stdin --dry-run",
            "dyn ls -0 cache/to | dyn delete --stdin -0",
        ],
    ),
    ("ls", &["dyn ls carts", "dyn ls carts/al --ordered --limit 10"]),
    ("touch", &["dyn put sessions/s1 alice --ttl 1m", "dyn touch sessions/s1 --ttl 30m"]),
    (
        "map",
        &[
            "dyn map assign users/bob city Paris",
            "dyn map increment users/bob logins",
            "dyn map get users/bob",
        ],
    ),
    ("counter", &["dyn counter add views/home 5", "dyn counter get views/home"]),
    ("watch", &["dyn watch carts --count 1"]),
    ("bucket", &["dyn bucket set sessions ttl=30m", "dyn bucket list"]),
    ("export", &["dyn export > all.ndjson", "dyn export carts --prefix al"]),
    ("ring show", &["dyn ring show", "dyn ring show --svg ring.svg"]),
    ("ring locate", &["dyn ring locate carts/alice --versions"]),
    ("hints list", &["dyn hints list --json"]),
    ("merkle diff", &["dyn merkle diff", "dyn merkle diff n1 n2 --keys"]),
];

/// Adds the groups and the examples to the definition of the command line.
pub(crate) fn add(mut root: Command) -> Command {
    const INDENT: usize = 15;
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (title, names) in GROUPS {
        template += &format!("{header}{title} commands:{header:#}\n");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = wrapped(&about.map(ToString::to_string).unwrap_or_default(), 100 - INDENT);
            let about = about.join(&format!("\n{:INDENT$}", ""));
            template += &format!("  {literal}{name:11}{literal:#}  {about}\n");
        }
        template += "\n";
    }
    template += &format!("{header}Options:{header:#}\n{{options}}{{after-help}}");
    for (path, lines) in EXAMPLES {
        root = with_examples(root, path, lines);
    }
    root.help_template(template)
}

fn with_examples(command: Command, path: &str, lines: &[&str]) -> Command {
    if path.is_empty() {
        return command.after_help(format!("Examples:\n  {}", lines.join("\n  ")));
    }
    let (name, rest) = path.split_once(' ').unwrap_or((path, ""));
    command.mut_subcommands(
        |it| if it.get_name() == name { with_examples(it, rest, lines) } else { it },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let root = crate::command();
        let mut all = Vec::from_iter(root.get_subcommands().map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(all, grouped);
    }
}
