//! The commands that messages propose, and the list of the tests that follow the advice of `diag`.

use std::{collections::BTreeSet, fs};

use clap::{Command, error::ErrorKind};

use crate::layout::{files_below, metadata};

/// Whether `word` stands for a value that the user or the program fills in.
fn is_placeholder(word: &str) -> bool {
    word.contains(['{', '$', '.'])
        || word.as_bytes().windows(2).any(|it| it.iter().all(u8::is_ascii_uppercase))
        || word == "N"
}

/// Takes any text for a value.
fn lenient(command: Command) -> Command {
    let any = |arg: clap::Arg| match arg.get_action().takes_values() {
        true => arg.value_parser(clap::value_parser!(String)),
        false => arg,
    };
    command.mut_args(any).mut_subcommands(lenient)
}

/// The commands in a file of source: in backticks, in `command("...")` of the console, or at the
/// start of an indented line of a message.
fn commands_in(source: &str) -> Vec<String> {
    let product = source.split("#[cfg(test)]\nmod ").next().unwrap();
    let lines = product.lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
    let text = Vec::from_iter(lines).join("\n").replace("\\\n", "");
    let mut commands = Vec::new();
    for (start, ends) in
        [("`dyn ", &["`"][..]), ("command(\"dyn ", &["\""]), ("  dyn ", &["\\n", "\"", "  #"])]
    {
        for rest in text.split(start).skip(1) {
            let line = rest.lines().next().unwrap_or_default();
            let end = ends.iter().filter_map(|end| line.find(end)).min();
            commands.extend(end.map(|end| format!("dyn {}", &line[..end])));
        }
    }
    commands
}

/// A command with a value must be whole. One without only names a command or an option.
fn check(root: &mut Command, line: &str) -> Result<(), String> {
    let words = line.split(" > ").next().unwrap().split_whitespace();
    // A placeholder at the end of an option stands for further options.
    let words =
        words.map(|it| if it.starts_with("--") { it.split('{').next().unwrap() } else { it });
    let words = Vec::from_iter(words);
    let mut command = &*root;
    let mut rest = words[1..]
        .iter()
        .skip_while(|it| command.find_subcommand(it).map(|it| command = it).is_some());
    let is_whole = rest.any(|word| !word.starts_with('-'));
    // A placeholder at the end can also stand for options.
    if words.last() == Some(&"{}") && check(root, line.trim_end_matches("{}")).is_ok() {
        return Ok(());
    }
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
    let mut strict = dynkv_cli::command();
    let mut with_placeholders = lenient(dynkv_cli::command());
    let mut check = |line: &str| {
        // The words of a quoted value are one argument.
        let parts = line.split('\'').zip([false, true].into_iter().cycle());
        let line =
            String::from_iter(parts.map(|(it, is_quoted)| if is_quoted { "VALUE" } else { it }));
        let has_placeholder = line.split(' ').any(is_placeholder);
        check(if has_placeholder { &mut with_placeholders } else { &mut strict }, &line)
    };
    for wrong in [
        "dyn cert client NAME --ca ca --seed S --out FILE",
        "dyn ring show --typo",
        "dyn get k --quorum all",
    ] {
        assert!(check(wrong).is_err(), "{wrong}");
    }
    let root = metadata().workspace_root;
    let mut commands = Vec::new();
    for folder in ["crates", "clients", "ops/prometheus"] {
        let mut paths = files_below(root.join(folder).as_std_path());
        paths.retain(|it| {
            matches!(it.extension().and_then(|it| it.to_str()), Some("rs" | "js" | "py" | "yml"))
        });
        for path in paths {
            commands.extend(commands_in(&fs::read_to_string(path).unwrap()));
        }
    }
    commands.retain(|line| !line.contains("[OPTIONS]"));
    // With `--nocapture`, this is the list of all proposed commands.
    println!("{}", commands.join("\n"));
    let wrong = Vec::from_iter(commands.iter().filter_map(|line| check(line).err()));
    assert!(commands.len() > 200 && wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The tests that cause problems of `dyn diag`, follow its advice, and see these problems go.
const FOLLOWED: [(&str, &str); 33] = [
    ("dead_nodes_are_started_or_replaced", "node_down partitions writes"),
    ("network_is_repaired", "no_connection view node_slow"),
    ("regions_get_their_nodes_and_their_link_back", "quorums regions"),
    ("cut_during_a_join_names_the_sealed_partitions", "sealed"),
    ("regions_that_removed_each_other_both_serve", "split"),
    ("stranded_writes_are_named_and_saved", "stranded"),
    ("clocks_are_set", "clock clocks_were_ahead"),
    ("full_disk_gets_room", "disk hints_old"),
    ("garbage_gets_its_member_back", "gc_overdue"),
    ("new_disk_is_refilled", "not_serving few_replicas gc_paused"),
    ("refill_gets_its_member_back", "refill"),
    ("stalled_transfer_gets_its_link_back", "transfer_stalled"),
    ("old_node_is_upgraded", "feature versions"),
    ("feature_is_enabled_after_the_upgrade", "feature_off"),
    ("damaged_records_are_verified", "damaged"),
    ("tombstones_get_a_short_grace_period", "tombstones"),
    ("fields_with_many_tallies_are_removed", "tallies"),
    ("hot_key_and_rare_large_key_are_found", "hot_key"),
    ("partitions_wait_for_their_volumes_or_an_operator", "data_lost"),
    ("store_that_was_set_aside_is_saved_and_deleted", "store_set_aside"),
    ("store_with_an_unreadable_journal_page_is_refilled", "torn_journal"),
    ("journals_beyond_their_limit_are_reported", "journals"),
    ("risky_settings_are_mended", "settings zones"),
    ("siblings_are_merged", "siblings siblings_refused"),
    ("limits_of_a_node_are_raised", "memory hints_full hints_refused"),
    ("quota_stops_an_import_while_a_node_is_down", "quota"),
    ("certificate_of_a_node_is_renewed", "certificate"),
    ("renewed_credential_is_forgotten", "credential"),
    ("moved_node_leaves_no_silent_trap", "seeds https"),
    ("reload_names_wrong_settings_and_those_that_need_a_restart", "node_settings"),
    ("two_hosts_are_told_what_they_risk", "few_members few_hosts"),
    ("diag_mends_a_ring_that_misses_the_hosts", "host"),
    ("diag_names_snapshots_and_overdue_backups", "snapshot_kept backup_overdue"),
];

/// The problems without such a test, each with the reason.
const NOT_FOLLOWED: [(&str, &str); 7] = [
    ("redis_refusals", "it stays for an hour after its remedy, and ops/redis/tests causes it"),
    ("suspected", "it passes within seconds, or becomes no_connection, with the same advice"),
    ("history", "it says that entries are never removed"),
    ("few_partitions", "it says that only another cluster helps"),
    ("protocol", "no release causes it"),
    ("placement", "the ring of no release causes it"),
    ("warning", "it has an unknown cause, and proposes only to read the log"),
];

/// Other single words in quotes in the source of the problems.
const NO_CODES: &str = "advice critical day hint lowercase node nothing partition \
    problem put replica request seed suspects time tombstone zone";

#[test]
fn advice_of_each_problem_is_followed_by_a_test() {
    let root = metadata().workspace_root;
    let read = |folder: &str| {
        let mut paths = files_below(root.join(folder).as_std_path());
        paths.retain(|path| path.extension().is_some_and(|it| it == "rs"));
        Vec::from_iter(paths.iter().map(|path| fs::read_to_string(path).unwrap()))
    };
    let tests = [read("tests/cluster/tests"), read("tests/sim/tests")].concat().concat();
    for (test, _) in FOLLOWED {
        assert!(tests.contains(&format!("fn {test}(")), "there is no test {test}");
    }
    let sources = read("crates/admin/src/problems");
    let products = sources.iter().filter_map(|source| source.split("#[cfg(test)]").next());
    let is_word = |text: &&str| {
        !text.is_empty() && text.chars().all(|it| it.is_ascii_lowercase() || it == '_')
    };
    let words = BTreeSet::from_iter(products.flat_map(|it| it.split('"')).filter(is_word));
    let followed = FOLLOWED.iter().flat_map(|(_, codes)| codes.split(' '));
    let listed = followed.chain(NOT_FOLLOWED.map(|(code, _)| code)).chain(NO_CODES.split(' '));
    let listed = BTreeSet::from_iter(listed);
    let unlisted = Vec::from_iter(words.symmetric_difference(&listed));
    assert!(unlisted.is_empty(), "only in the source, or only in the lists: {unlisted:?}");
}
