//! Environment variables for options. An empty variable counts as unset.
//!
//! The following variables belong to no option. `docs/reference/settings.md` is generated from this
//! list.
//!
//! - `DYN_LOG`: The filter for log lines on stderr, for example `debug` or `info,dynkv_node=debug`.
//!   Without it, nodes and gateways log at the level `info`, `dyn dev` logs warnings, and other
//!   commands log nothing.
//! - `NO_COLOR`: If it is set and not empty, the output has no colours.
//! - `NOTIFY_SOCKET`: The socket to which a node reports its state. systemd sets this variable.
//! - `OTEL_EXPORTER_OTLP_ENDPOINT`: The address of an OpenTelemetry collector for traces. Only a
//!   build with the feature `otel` reads it.
//! - `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT`: The collector's address for traces only. It overrides
//!   `OTEL_EXPORTER_OTLP_ENDPOINT`.
//! - `TERM`: With the value `dumb`, the output has no colours.
//! - `TMPDIR`: The folder for the temporary files of `dyn import`, `dyn export --from` and
//!   `dyn bench`. The default is `/tmp`.
//! - `XDG_DATA_HOME`: `dyn dev` keeps its cluster in `dynkv/dev` below this folder, and other
//!   commands look for the cluster file there. The default is `$HOME/.local/share`.

use std::env;
use std::ffi::OsStr;
use std::path::Path;

use clap::builder::BoolishValueParser;
use clap::{Arg, Command};

/// Lets an option come from a variable: `--data-dir` from `DYN_DATA_DIR`.
pub(crate) fn with_variable(option: Arg) -> Arg {
    let name = match option.get_long() {
        // `DYN_LOG` is read for all commands, and `DYN_CLUSTER` is declared already.
        None | Some("log" | "cluster") => return option,
        // As in the configuration file.
        Some("seed") => "DYN_SEEDS".into(),
        Some(long) => format!("DYN_{}", long.to_uppercase().replace('-', "_")),
    };
    // clap keeps only static names. A process defines its options once.
    let option = option.env(&*name.leak()).hide_env_values(true);
    match option.get_action().takes_values() {
        true => option,
        false => option.value_parser(BoolishValueParser::new()),
    }
}

/// Takes empty variables away from the options of `command` and its subcommands. Templates of
/// containers and services write an empty variable for a setting that is left out.
pub(crate) fn without_empty_variables(command: Command) -> Command {
    let without = |option: Arg| match option.get_env() {
        Some(name) if is_empty(name) => option.env(None),
        _ => option,
    };
    command.mut_args(without).mut_subcommands(without_empty_variables)
}

/// The standard library takes an empty `TMPDIR` for the working directory.
pub(crate) fn ignore_empty_tmpdir() {
    if is_empty("TMPDIR".as_ref()) {
        // This fails only if it was done before.
        drop(tempfile::env::override_temp_dir(Path::new("/tmp")));
    }
}

fn is_empty(name: &OsStr) -> bool {
    env::var_os(name).is_some_and(|value| value.is_empty())
}
