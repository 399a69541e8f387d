//! Environment variables for the options of nodes and gateways.

use std::env;

use clap::Arg;
use clap::builder::BoolishValueParser;

/// Lets an option come from a variable: `--data-dir` from `DYN_DATA_DIR`.
pub(crate) fn with_variable(option: Arg) -> Arg {
    let name = match option.get_long() {
        // `DYN_LOG` is read for all commands, and `DYN_CLUSTER` is declared already.
        None | Some("log" | "cluster") => return option,
        // As in the configuration file.
        Some("seed") => "DYN_SEEDS".into(),
        Some(long) => format!("DYN_{}", long.to_uppercase().replace('-', "_")),
    };
    // Templates of containers write an empty variable for a setting that is left out.
    if env::var_os(&name).is_some_and(|value| value.is_empty()) {
        return option;
    }
    // clap keeps only static names. A process defines its options once.
    let option = option.env(&*name.leak()).hide_env_values(true);
    match option.get_action().takes_values() {
        true => option,
        false => option.value_parser(BoolishValueParser::new()),
    }
}
