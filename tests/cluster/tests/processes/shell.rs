//! `dyn` in shell scripts.

use std::fs;

use clap::Command;
use dynkv_tests::process::{self, command};
use serde_json::Value;

use crate::DYN;
use crate::documents::check_examples;
use crate::fleet::Fleet;
use crate::hosts::until;
use crate::regions::run;

/// Makes a shell find `dyn` and the cluster.
fn prepare(fleet: &Fleet) -> String {
    let bin = fleet.path("bin");
    if fs::create_dir(&bin).is_ok() {
        std::os::unix::fs::symlink(DYN, bin.join("dyn")).unwrap();
    }
    format!("export PATH='{}':\"$PATH\" DYN_CLUSTER='{}'", bin.display(), fleet.text("admin.toml"))
}

/// Runs a script in the folder of the fleet. Each of its commands must succeed.
#[track_caller]
pub(crate) fn sh(fleet: &Fleet, script: &str) -> String {
    let (home, script) = (fleet.path(""), format!("{}\n{script}", prepare(fleet)));
    process::run(command("sh", &home).current_dir(&home).args(["-ec", &script])).ok()
}

fn examples(command: &Command) -> Vec<String> {
    let own = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let own = own.strip_prefix("Examples:").map(String::from);
    own.into_iter().chain(command.get_subcommands().flat_map(examples)).collect()
}

#[test]
fn recipes_and_examples_run() {
    let fleet = Fleet::start();
    let page = include_str!("../../../../docs/shell.md");
    check_examples(page, &fleet.path(""), &format!("exec 2>&1; {}", prepare(&fleet)));
    let examples = examples(&dynkv_cli::command());
    assert!(examples.len() > 10);
    for script in examples {
        sh(&fleet, &format!("dyn put carts/alice milk -w 3{script}"));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn files_keys_and_values_stay_what_they_are() {
    let fleet = Fleet::start();
    let cases = [
        ("dyn put b/k v; touch f; chmod 640 f; dyn get b/k -o f; stat -c %a f; cat f", "640\nv"),
        ("ln -s new link; dyn get b/k -o link; test -L link; cat new", "v"),
        ("mkfifo pipe; cat pipe & dyn get b/k -o pipe; wait; test -p pipe", "v"),
        ("dyn get b/k -o -; test ! -e ./-", "v"),
        ("echo a > log; dyn get b/k -o /dev/fd/3 3>> log; cat log", "a\nv"),
        ("dyn ring show --svg f > log; stat -c %a f", "640\n"),
        (
            "dyn cert client a --role reader --ca ca --seed 127.0.0.1:1 --out f --force; stat -c %a f",
            "f\n600\n",
        ),
        ("DYN_CLUSTER=none dyn --cluster admin.toml get b/k", "v"),
        ("for v in - @f @@ --json; do dyn put -- b/k $v; dyn get b/k; done", "-@f@@--json"),
        ("dyn map assign -- b/m f @f; dyn get b/m b/k", "b/m\tf\t@f\nb/k\t--json\n"),
        (
            "dyn map add b/s old --ttl 1h; dyn map add b/s new --ttl none; dyn map get b/s 2>&1",
            "new\nold\n",
        ),
        ("dyn put cache/users/1 a; dyn put users/1 b; dyn ls cache/us", "cache/users/1\n"),
        ("dyn put cache/users/12 c; dyn export cache --key users/1 | grep -c users/", "1\n"),
        ("dyn put 'cache/x\nusers/1' d; dyn ls cache/x || echo $?", "5\n"),
        ("dyn ls -0 cache/ | xargs -0 dyn delete; dyn ls cache; dyn get users/1", "b"),
        ("dyn delete users/1 bare || echo $?", "2\n"),
        ("dyn get b/none users/1 || echo $?", "users/1\tb\n1\n"),
        ("printf 'users/1\nbare\n' | dyn delete --stdin || echo $?; dyn ls users", "5\n"),
    ];
    for (script, expected) in cases {
        assert_eq!(sh(&fleet, script), expected, "{script}");
    }
}

#[test]
fn text_names_no_file() {
    let fleet = Fleet::start();
    sh(&fleet, "printf secret > private");
    let commands = [("put b/k", "get b/k"), ("map assign b/m f", "map get b/m | cut -f 2")];
    for (write, read) in commands {
        let stored = |value: &str| {
            let script = format!("printf input | dyn {write} {value}; dyn {read}");
            sh(&fleet, &script).trim_end().to_owned()
        };
        for text in ["@private", "-", "@@private", "--file=private", "--"] {
            assert_eq!(stored(&format!("-- {text}")), text);
        }
        assert_eq!(stored("-"), "input");
        assert_eq!(stored("- --"), "input");
        assert_eq!(stored("--file private"), "secret");
        assert_eq!(stored("-- @alice"), "@alice");
        for text in ["@private", "@missing", "@@private", "--file=private"] {
            let told = sh(&fleet, &format!("dyn {write} {text} 2>&1 || echo $?; dyn {read}"));
            assert!(told.contains("ambiguous") && told.contains("\n2\n@alice"), "{told}");
        }
        assert_eq!(sh(&fleet, &format!("dyn {write} --help || echo $?")), "2\n");
    }
}

#[test]
fn context_names_no_file() {
    let fleet = Fleet::start();
    let writes = [
        ("put b/k old", "get b/k", "put b/k new"),
        ("put b/gone old", "get b/gone", "delete b/gone"),
        ("map assign b/m f old", "map get b/m", "map assign b/m f new"),
    ];
    for (create, read, write) in writes {
        sh(&fleet, &format!("dyn {create} -w 3"));
        let state: Value =
            serde_json::from_str(&sh(&fleet, &format!("dyn {read} --json"))).unwrap();
        fs::write(fleet.path("saved"), state["context"].as_str().unwrap()).unwrap();
        for text in ["@saved", "@missing"] {
            let script = format!("dyn {write} --context {text} 2>&1 || echo $?; dyn {read}");
            let told = sh(&fleet, &script);
            assert!(told.contains("--context-file FILE") && told.contains("\n2\n"), "{told}");
            assert!(told.trim_end().ends_with("old"), "{told}");
        }
        sh(&fleet, &format!("dyn {write} --context-file saved -w 3"));
    }
    assert_eq!(sh(&fleet, "dyn get b/k b/gone b/m || echo $?"), "b/k\tnew\nb/m\tf\tnew\n1\n");
    run(&fleet, "put b/k v --context-file missing").fails(2, "cannot read missing");
    run(&fleet, "put b/k v --context-file saved --blind").fails(2, "--blind");
    run(&fleet, "delete b/k b/m --context-file saved").fails(2, "--context");
}

#[test]
#[cfg(target_os = "linux")]
fn redirected_credentials_are_private() {
    let home = tempfile::tempdir().unwrap();
    let script = r#"umask 022
        "$0" cert ca --cluster shop --dir ca > paths
        "$0" cert token a --role reader --ca ca > token
        "$0" cert client a --role reader --ca ca --seed 127.0.0.1:1 --out - > dash
        "$0" cert client a --role reader --ca ca --seed 127.0.0.1:1 --out /dev/stdout --force > device
        touch shared; chmod 640 shared
        "$0" cert token a --role reader --ca ca > shared
        find paths token dash device shared -size +0 -printf '%p %m\n'"#;
    let mut shell = command("sh", home.path());
    let modes = process::run(shell.current_dir(home.path()).args(["-ec", script, DYN])).ok();
    assert_eq!(modes, "paths 644\ntoken 600\ndash 600\ndevice 600\nshared 640\n");
}

#[test]
#[cfg(target_os = "linux")]
fn redirected_export_is_private() {
    let fleet = Fleet::start();
    let script = r#"umask 022; "$0" export --cluster admin.toml > export; stat -c %a export"#;
    let mut shell = command("sh", &fleet.path("home"));
    let mode = process::run(shell.current_dir(fleet.path("")).args(["-ec", script, DYN])).ok();
    assert_eq!(mode, "600\n");
}

#[test]
fn many_keys_stay_in_their_bucket() {
    let fleet = Fleet::start();
    sh(&fleet, "dyn put cache/users/1 a; dyn put cache/bare b; dyn put users/1 c");
    let cases = [
        ("dyn ls cache 2>&1 > keys; sort keys", "complete: 2 keys\ncache/bare\ncache/users/1\n"),
        ("dyn get --bucket cache users/1", "a"),
        ("dyn get --bucket cache users/1 bare", "cache/users/1\ta\ncache/bare\tb\n"),
        ("dyn delete --bucket cache/users 1 || echo $?", "2\n"),
        ("dyn delete --bucket '' users/1 cache/bare || echo $?", "2\n"),
        ("dyn delete --dry-run users/1", "users/1\n"),
        ("DYN_CLUSTER=none dyn get --dry-run --json k", "{\"bucket\":\"default\",\"key\":\"k\"}\n"),
        ("echo bare | dyn delete --stdin --dry-run || echo $?", "2\n"),
        (
            "dyn ls --bucket cache --ordered | dyn delete --stdin --bucket cache --dry-run",
            "cache/bare\ncache/users/1\n",
        ),
        (
            "dyn ls --bucket cache | dyn delete --stdin --bucket cache; dyn ls cache; dyn get users/1",
            "c",
        ),
        (
            "dyn delete users/1 users/2 2>&1 || echo $?",
            "dyn: users/2 does not exist\n1 key deleted, 1 not found\n1\n",
        ),
        ("dyn put 'lines/a\nb' v; dyn ls lines || echo $?", "5\n"),
        ("dyn ls --bucket lines || echo $?", "5\n"),
        ("dyn ls -0 --bucket lines | dyn get --stdin -0 --bucket lines", "lines/a\\nb\tv\n"),
    ];
    for (script, expected) in cases {
        assert_eq!(sh(&fleet, script), expected, "{script}");
    }
}

#[test]
fn printed_keys_name_the_same_keys() {
    let fleet = Fleet::start();
    let printers = [
        "dyn ls cache | dyn delete --stdin",
        "dyn ls cache | xargs -n 1 dyn delete",
        "dyn ls cache --key-hex | dyn delete --stdin --key-hex",
        "dyn watch cache --count 1 | grep ^put | cut -f 2 | dyn delete --stdin",
    ];
    for printer in printers {
        sh(&fleet, "dyn put cache/users/1 cached -w 3; dyn put users/1 kept -w 3");
        sh(&fleet, printer);
        assert_eq!(sh(&fleet, "dyn ls cache; dyn get users/1"), "kept", "{printer}");
    }

    sh(&fleet, "for key in a b/a c; do dyn put b/$key v -w 3; done");
    let pages = "last=; for page in 1 2 3; do
        last=$(dyn ls b --ordered --limit 1 --after \"$last\"); echo $last; done";
    assert_eq!(sh(&fleet, pages), "b/a\nb/b/a\nb/c\n");
    assert_eq!(sh(&fleet, "dyn ls --bucket b --ordered --after b/a"), "c\n");
}

#[test]
fn address_in_place_of_a_bare_key_is_refused() {
    let fleet = Fleet::start();
    sh(&fleet, "dyn put b/k v -w 3; dyn put b/b/k v -w 3");
    let told = sh(&fleet, "dyn ls b | dyn delete --stdin --bucket b 2>&1 || echo exit $?");
    assert!(told.contains("leave out --bucket") && told.ends_with("exit 2\n"), "{told}");
    for line in [
        "delete --bucket b b/k",
        "get --bucket b k b/k",
        "export b --key b/k",
        "ls b --from b/k",
        "ls b --before b/k",
    ] {
        run(&fleet, line).fails(2, "'b/k' may be BUCKET/KEY");
    }
    run(&fleet, "ls b --after k").fails(2, "write b/KEY");
    assert_eq!(sh(&fleet, "dyn ls b --ordered"), "b/b/k\nb/k\n");
}

#[test]
fn lost_race_differs_from_an_outage() {
    let mut fleet = Fleet::start();
    let check = |fleet: &Fleet, line: &str, code: i32| {
        run(fleet, line).fails(code, "b/k");
        let ran = run(fleet, &format!("{line} --json"));
        let told: Value = serde_json::from_slice(&ran.stdout).unwrap();
        assert!(ran.code == Some(code) && ran.stderr.contains("b/k"), "{ran:?}");
        assert!(told["exit_code"] == code && told["key"] == "k", "{told}");
        assert!(told["error"].as_str().unwrap().contains("b/k"), "{told}");
    };
    let first: Value = serde_json::from_str(&sh(&fleet, "dyn put b/k 1 --json")).unwrap();
    let tag = first["tag"].as_str().unwrap();
    sh(&fleet, "dyn put b/k 2");
    let writes = [
        "put b/k 3 --if-absent".to_owned(),
        format!("put b/k 3 --if-tag {tag}"),
        format!("delete b/k --if-tag {tag}"),
    ];
    for write in &writes {
        check(&fleet, write, 8);
    }
    fleet.kill(0);
    fleet.kill(1);
    until("n3 is alone", || run(&fleet, "get b/k --timeout 1s").code == Some(3));
    for write in &writes {
        check(&fleet, &format!("{write} --timeout 2s"), 3);
    }
}

#[test]
fn bare_ls_names_the_buckets_with_keys() {
    let fleet = Fleet::start();
    sh(&fleet, "dyn put carts/alice a -w 3; dyn put users/1 b -w 3");
    let advice = "bucket 'default' has no keys; try `dyn ls BUCKET` with one of: carts, users";
    until("ls names them", || run(&fleet, "ls").stderr == format!("{advice}\ncomplete: 0 keys\n"));
    assert_eq!(sh(&fleet, "dyn ls"), "");
    assert_eq!(sh(&fleet, "dyn ls --prefix a 2>&1"), "complete: 0 keys\n");
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "`.ci/run clusters`"]
fn get_writes_where_the_shell_can() {
    use crate::namespaces::{self, Isolation};
    if !namespaces::run_isolated("shell::get_writes_where_the_shell_can", Isolation::FileSystems) {
        return;
    }
    let fleet = Fleet::start();
    sh(&fleet, "dyn put b/k v; head -c 200000 /dev/zero | dyn put b/large -");
    // Without its capabilities, root is bound by the rights of its own files.
    let get = "setpriv --bounding-set -all --inh-caps -all dyn get b/k -o";
    let cases = [
        ("echo old > a; touch b; mount --bind a b; dyn get b/k -o b; umount b; cat a".into(), "v"),
        (format!("mkdir c; echo old > c/f; chmod 500 c; {get} c/f; chmod 700 c; cat c/f"), "v"),
        (format!("mkdir -m 300 d; {get} d/f; chmod 700 d; cat d/f"), "v"),
        (
            "mkdir e; mount -t tmpfs -o size=64k tmpfs e; echo old > e/f
            dyn get b/large -o e/f || cat e/f
            cat /dev/zero > e/rest || dyn get b/k -o e/f; cat e/f; umount e"
                .into(),
            "old\nv",
        ),
        (
            "touch g h; chmod 644 g; mount --bind g h
            dyn cert client a --role reader --ca ca --seed 127.0.0.1:1 --out h --force
            umount h; stat -c %a g"
                .into(),
            "h\n600\n",
        ),
    ];
    for (script, expected) in cases {
        assert_eq!(sh(&fleet, &script), expected, "{script}");
    }
}

#[test]
fn views_name_dead_nodes_and_the_last_node_takes_writes() {
    let mut fleet = Fleet::start();
    sh(&fleet, "dyn put b/k old -w 3; dyn put b/gone v -w 3; dyn map assign b/m f old -w 3");
    fleet.kill(0);
    let shown = sh(&fleet, "dyn ring show --overview");
    assert!(shown.contains("down: n1\n16 partitions with 2 of 3 copies in reach: 0-15"), "{shown}");
    sh(&fleet, "dyn ring show | grep '^n1 .* active .* down$'");
    sh(&fleet, "dyn ring locate b/k | grep '^home  *n1 .* down$'");
    run(&fleet, "merkle diff n1 n2").fails(6, "node n1 cannot be reached");
    let all = run(&fleet, "merkle diff");
    assert!(all.code == Some(5) && all.stderr.contains("n1 (down)"), "{all:?}");
    fleet.kill(1);
    until("n3 is alone", || run(&fleet, "get b/k --timeout 1s").code == Some(3));
    sh(&fleet, "dyn put b/k new -w 1; dyn delete b/gone -w 1; dyn map assign b/m f new -w 1");
    assert_eq!(sh(&fleet, "dyn get b/k b/m b/gone -r 1 || echo $?"), "b/k\tnew\nb/m\tf\tnew\n1\n");
    run(&fleet, "put b/k v -w 1 -r 2 --timeout 2s").fails(3, "nothing was changed");
}
