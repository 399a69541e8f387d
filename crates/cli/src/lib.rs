#![doc = include_str!("../README.md")]

mod args;
mod commands;
mod connection;
mod context;
mod environment;
mod error;
mod exit;
mod expiry;
mod fields;
mod files;
mod help;
mod issued;
mod json;
mod keys;
mod nodes;
mod output;
mod quorum;
mod revoked;
mod screen;
mod text;
mod trace;
mod typed;
mod value;
mod watch;

#[cfg(test)]
#[path = "../../admin/src/fixtures.rs"]
mod fixtures;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use clap::CommandFactory;

use crate::args::Cli;
use crate::error::CliError;
use crate::exit::Exit;

/// Runs the command line `args`, which begins with the program's name, and returns its exit code.
///
/// Data goes to stdout, everything else to stderr. A closed stdout or stderr causes no panic.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    #[cfg(unix)]
    dynkv_daemon::signals::restore_defaults_in_container();
    let cli = match args::parse(args.into_iter().collect()) {
        Ok(cli) => cli,
        Err(error) => return args::report(&error),
    };
    // Stores and gateways fit themselves to whatever limit on open files results.
    let _ = rlimit::increase_nofile_limit(1 << 16);
    let ended = cli.command.run();
    #[cfg(feature = "otel")]
    dynkv_daemon::traces::stop();
    match ended {
        Ok(exit) => exit.into(),
        // The reader of the pipe has enough, as `head` does.
        Err(CliError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            Exit::Ok.into()
        }
        Err(error) => {
            output::error(&error);
            error.exit().into()
        }
    }
}

/// The definition of the command line. Help, man pages and completions are made from it.
///
/// ```
/// let dyn_command = dynkv_cli::command();
/// assert!(dyn_command.find_subcommand("put").is_some());
/// ```
pub fn command() -> clap::Command {
    help::add(Cli::command())
}
