//! The command line.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::{FromArgMatches, Parser, Subcommand};
use dynkv_client::proto::{BucketChange, BucketFlag};
use dynkv_daemon::logging::{self, LogOptions};

use crate::commands;
use crate::connection::block_on;
use crate::environment::{ignore_empty_tmpdir, without_empty_variables};
use crate::error::CliError;
use crate::exit::{self, Exit};
use crate::output;
use crate::value::ValueArgument;

/// An always writable, masterless key-value store
///
/// Start with `dyn dev`, which runs a cluster on this machine. Then try, in another shell, `dyn put
/// carts/alice '2 apples'` and `dyn get carts/alice`. If a cluster has a problem, `dyn diag` says
/// what helps.
#[derive(Debug, Parser)]
#[command(name = "dyn", version, after_help = exit::HELP, max_term_width = 100, propagate_version = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Dev(commands::dev::Dev),
    Put(commands::put::Put),
    Get(commands::get::Get),
    Delete(commands::delete::Delete),
    Touch(commands::touch::Touch),
    #[command(subcommand)]
    Map(commands::map::Map),
    #[command(subcommand)]
    Counter(commands::counter::Counter),
    Ls(commands::ls::Ls),
    Watch(commands::watch::Watch),
    Import(commands::import::Import),
    Export(commands::export::Export),
    #[command(subcommand)]
    Snapshot(commands::snapshot::Snapshot),
    #[command(subcommand)]
    Bucket(commands::bucket::Bucket),
    Status(commands::status::Status),
    Diag(commands::diag::Diag),
    Top(commands::top::Top),
    #[command(subcommand)]
    Ring(commands::ring::Ring),
    Hints(commands::hints::Hints),
    #[command(subcommand)]
    Merkle(commands::merkle::Merkle),
    #[command(subcommand)]
    Repair(commands::repair::Repair),
    Verify(commands::verify::Verify),
    Compact(commands::compact::Compact),
    Transfers(commands::transfers::Transfers),
    Metrics(commands::metrics::Metrics),
    Bench(commands::bench::Bench),
    #[command(subcommand)]
    Cluster(commands::cluster::Cluster),
    #[command(subcommand)]
    Node(commands::node::Node),
    Gateway(commands::gateway::Gateway),
    #[command(subcommand)]
    Cert(commands::cert::Cert),
    Completions(commands::completions::Completions),
    Man(commands::man::Man),
}

impl Command {
    /// The value that the command stores, if it takes one.
    fn value_mut(&mut self) -> Option<&mut ValueArgument> {
        match self {
            Command::Put(put) => Some(&mut put.value),
            Command::Map(map) => map.value_mut(),
            _ => None,
        }
    }

    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let (filter, options) = match &self {
            Command::Node(node) => ("info", node.log_options()),
            Command::Gateway(gateway) => ("info", gateway.log),
            // Handshakes that clients break off are of no interest here.
            Command::Dev(dev) if dev.runs_cluster() => ("warn,dynkv_net=error", dev.log),
            _ => ("off", LogOptions::default()),
        };
        logging::start(filter, options.log_format)?;
        ignore_empty_tmpdir();
        match self {
            Command::Dev(command) => command.run(),
            Command::Put(command) => command.run(),
            Command::Get(command) => command.run(),
            Command::Delete(command) => command.run(),
            Command::Touch(command) => block_on(command.run()),
            Command::Map(command) => block_on(command.run()),
            Command::Counter(command) => block_on(command.run()),
            Command::Ls(command) => block_on(command.run()),
            Command::Watch(command) => block_on(command.run()),
            Command::Import(command) => command.run(),
            Command::Export(command) => command.run(),
            Command::Snapshot(command) => command.run(),
            Command::Bucket(command) => block_on(command.run()),
            Command::Status(command) => block_on(command.run()),
            Command::Diag(command) => block_on(command.run()),
            Command::Top(command) => block_on(command.run()),
            Command::Ring(command) => command.run(),
            Command::Hints(command) => command.run(),
            Command::Merkle(command) => command.run(),
            Command::Repair(command) => command.run(),
            Command::Verify(command) => block_on(command.run()),
            Command::Compact(command) => block_on(command.run()),
            Command::Transfers(command) => command.run(),
            Command::Metrics(command) => block_on(command.run()),
            Command::Bench(command) => block_on(command.run()),
            Command::Cluster(command) => command.run(),
            Command::Node(command) => command.run(),
            Command::Gateway(command) => block_on(command.run()),
            Command::Cert(command) => command.run(),
            Command::Completions(command) => command.run(),
            Command::Man(command) => command.run(),
        }
    }
}

/// Commands that users know from other programs, each with the command that `dyn` has for it.
/// Clap suggests by spelling, which leads from `set` to `cert`.
const MEANT: [(&[&str], &str); 15] = [
    (&["set"], "put"),
    (&["del", "remove", "rm"], "delete"),
    (&["keys", "list", "scan"], "ls"),
    (&["incr", "counter incr", "counter increment"], "counter add"),
    (&["backup"], "snapshot backup"),
    (&["restore"], "snapshot restore"),
    (&["buckets"], "bucket list"),
    (&["map put", "map set"], "map assign"),
    (&["map delete", "map rm"], "map remove"),
    (&["counter remove", "counter rm"], "counter delete"),
    (&["bucket create"], "bucket set"),
    (&["bucket delete", "bucket remove", "bucket rm"], "bucket drop"),
    (&["snapshot remove", "snapshot rm"], "snapshot delete"),
    (&["cluster status", "node status"], "status"),
    (&["dev kill"], "dev stop"),
];

/// Reads a command line. The connection options may also stand before the command.
pub(crate) fn parse(mut args: Vec<OsString>) -> Result<Cli, clap::Error> {
    let root = without_empty_variables(crate::command());
    let word = |at: usize| args.get(at).map(|it| it.to_string_lossy()).unwrap_or_default();
    let mut first = 1;
    while matches!(word(first).split('=').next(), Some("--cluster" | "--timeout" | "--region")) {
        first += if word(first).contains('=') { 1 } else { 2 };
    }
    let (mut command, mut end) = (&root, first);
    while let Some(below) = command.find_subcommand(&*word(end)) {
        (command, end) = (below, end + 1);
    }
    let typed = Vec::from_iter((first..=end).map(word)).join(" ");
    if let Some((_, meant)) = MEANT.iter().find(|(others, _)| others.contains(&typed.as_str())) {
        let meant = format!("dyn {meant}");
        let message = format!("unrecognized subcommand '{typed}' (did you mean `{meant}`?)");
        return Err(clap::Error::raw(ErrorKind::InvalidSubcommand, message));
    }
    // Other commands give these names other meanings.
    if command.get_arguments().any(|it| it.get_help_heading() == Some("Connection")) {
        args[1..end].rotate_left(first - 1);
    }
    let is_bucket_set = typed.starts_with("bucket set ");
    // After a key, `--help` may come from a variable, and the exit code 0 would call it stored.
    let stores_text = ["put ", "map assign ", "map add "].iter().any(|it| typed.starts_with(it));
    let may_be_text = stores_text && args.len() > end + 1;
    let matches = root.try_get_matches_from(&args).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp if may_be_text => {
            let message = "nothing was stored: for help, leave out the other arguments; to store such a text, write `--` before it";
            clap::Error::raw(ErrorKind::InvalidValue, message)
        }
        ErrorKind::UnknownArgument if is_bucket_set => property_with_dashes(error, &args),
        _ => error,
    });
    let mut cli = Cli::from_arg_matches(&matches?)?;
    if let Some(value) = cli.command.value_mut() {
        let checked = value.check_words(&args);
        checked.map_err(|error| clap::Error::raw(ErrorKind::InvalidValue, error))?;
    }
    Ok(cli)
}

/// The error for `--ttl 1h` in place of `ttl=1h`.
fn property_with_dashes(error: clap::Error, args: &[OsString]) -> clap::Error {
    let option = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let property = option.trim_start_matches('-').replace('-', "_");
    let flags = BucketFlag::ALL.map(BucketFlag::name);
    let mut names = BucketChange::PROPERTIES.iter().chain(&flags).chain(&["ttl", "quorum"]);
    if !names.any(|it| *it == property) {
        return error;
    }
    let mut words = args.iter().map(|word| word.to_string_lossy());
    let attached = words.find_map(|word| Some(word.strip_prefix(&option)?.to_owned()));
    let value = match attached.as_deref().unwrap_or_default().trim_start_matches('=') {
        "" => words.next().filter(|it| !it.starts_with('-') && !it.contains('=')),
        value => Some(value.to_owned().into()),
    };
    let is_flag = flags.contains(&&*property) || property == "require_context";
    let value = value.unwrap_or(if is_flag { "true" } else { "VALUE" }.into());
    let message = format!("{option} is no option, but a property: write {property}={value}");
    clap::Error::raw(ErrorKind::UnknownArgument, message)
}

/// Prints help and versions to stdout. Usage errors go to stderr on one line, like all other
/// errors.
pub(crate) fn report(error: &clap::Error) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // A closed stdout is no reason to fail.
            let _ = error.print();
            Exit::Ok.into()
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            Exit::Usage.into()
        }
        _ => {
            output::error(&CliError::Usage(usage_message(error)));
            Exit::Usage.into()
        }
    }
}

fn usage_message(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::InvalidUtf8 {
        return "an argument is not UTF-8: give such a key with --key-hex".into();
    }
    let text = error.to_string().replace("invalid digit found in string", "write a whole number");
    if text.contains("argument '--prefix'") && text.contains("dyn delete") {
        return "delete has no --prefix: use `dyn bucket empty BUCKET --prefix TEXT`".into();
    }
    let mut message = Vec::new();
    // A command with two usages has both in one paragraph. The first is enough.
    let paragraphs = text.split("\n\n").map(|paragraph| match paragraph.starts_with("Usage:") {
        true => paragraph.lines().next().unwrap_or_default(),
        false => paragraph,
    });
    for line in paragraphs.flat_map(str::lines).map(str::trim).filter(|line| !line.is_empty()) {
        if let Some(usage) = line.strip_prefix("Usage:") {
            message.push(format!("(usage: {})", usage.trim()));
        } else if let Some(tip) = line.strip_prefix("tip:") {
            // After `--`, a misspelled option would be stored as a value, or deleted as a key.
            if !tip.contains("use '-- --") {
                message.push(format!("({})", tip.trim()));
            }
        } else if !line.starts_with("For more information") {
            message.push(line.trim_start_matches("error: ").to_owned());
        }
    }
    message.join(" ") + ": see --help"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definition_is_consistent() {
        crate::command().debug_assert();
    }

    #[test]
    fn suggestions_exist_and_hide_no_command() {
        let root = crate::command();
        let find = |path: &str| path.split(' ').try_fold(&root, clap::Command::find_subcommand);
        for (others, meant) in MEANT {
            assert!(find(meant).is_some(), "{meant}");
            for other in others {
                let parent = other.rsplit_once(' ').map_or(Some(&root), |it| find(it.0)).unwrap();
                assert!(find(other).is_none() && parent.get_positionals().count() == 0, "{other}");
            }
        }
    }

    #[test]
    fn names_of_quorums_and_roles_are_completed() {
        let mut script = Vec::new();
        let shell = clap_complete::Shell::Bash;
        clap_complete::generate(shell, &mut crate::command(), "dyn", &mut script);
        let script = String::from_utf8(script).unwrap();
        assert!(script.contains(r#"-W "none majority local remote""#));
        assert!(script.contains(r#"-W "reader writer admin""#));
    }

    #[test]
    fn usage_errors_are_one_helpful_line() {
        for (line, expected) in [
            ("dyn put k", "<VALUE>"),
            ("dyn put k v --file f", "cannot be used"),
            ("dyn put k --file=f", "write --file FILE"),
            ("dyn map assign k field --file=f", "write --file FILE"),
            ("dyn get", "usage: dyn get"),
            ("dyn delete --prefix a", "bucket empty"),
            ("dyn get k --stdin", "cannot be used"),
            ("dyn --cluster f cert ca --dir d", "--cluster"),
            ("dyn --cluster", "--cluster"),
            ("dyn delet k", "'delete'"),
            ("dyn set k v", "'set' (did you mean `dyn put`?): see"),
            ("dyn --cluster f rm k", "`dyn delete`"),
            ("dyn keys", "`dyn ls`"),
            ("dyn backup --help", "`dyn snapshot backup`"),
            ("dyn map set k f v", "`dyn map assign`"),
            ("dyn get k --jsn", "'--json'"),
            ("dyn get k --timeout never", "500ms"),
            ("dyn node start --listen localhost:7401", "127.0.0.1:7401"),
            ("dyn dev --nodes 0", "1..=16"),
            ("dyn dev --nodes 5 stop n3", "stop"),
            ("dyn dev slow n3", "--by"),
            ("dyn dev cut n1", "NODE"),
            ("dyn dev explode", "(usage: dyn dev [OPTIONS]): see"),
            ("dyn bucket set b --ttl 1h", "write ttl=1h:"),
            ("dyn bucket set b --grace-ms=2m", "write grace_ms=2m:"),
            ("dyn bucket set b -w3", "write w=3:"),
            ("dyn bucket set b --delete-wins r=1", "write delete_wins=true:"),
            ("dyn bucket set b r=1 --jsn", "'--json'"),
            ("dyn delete k --yes", "'--yes' found (usage"),
            ("dyn put k -x", "use '-- -x'"),
            ("dyn put k v -w all", "write a number of nodes"),
            ("dyn get k --pr majority", "--quorum majority"),
            ("dyn get k --quorum all", "none, majority, local or remote"),
            ("dyn cluster create", "--member"),
            ("dyn hints show", "<TARGET>"),
            ("dyn hints show n1 --limit 0", "1..=100000"),
            ("dyn hints drain N1", "TARGET"),
            ("dyn merkle diff n1", "NODE"),
            ("dyn merkle diff n1 n2 --limit 5", "--keys"),
            ("dyn merkle roots", "<NODE>"),
            ("dyn repair start --partition x", "write a whole number"),
            ("dyn verify --rate 5", "1KiB"),
            ("dyn transfers limit 5", "or none"),
            ("dyn cert client x --role root --ca d --out f --seed h:1", "reader"),
        ] {
            let error = parse(line.split(' ').map(OsString::from).collect()).unwrap_err();
            let message = usage_message(&error);
            assert!(message.contains(expected) && !message.contains('\n'), "{line}: {message}");
            assert!(!message.starts_with("error"), "{message}");
        }
    }
}
