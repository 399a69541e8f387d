//! The HTTP gateway in its processes, and the examples of its documentation.

use std::process::Command;

use dynkv_tests::process::{Process, command, run};
use serde_json::Value;

use crate::DYN;
use crate::documents::check_examples;

#[test]
fn documented_stub_works() {
    let import = Command::new("python3").args(["-c", "import grpc_tools, grpc"]).output();
    if !import.is_ok_and(|output| output.status.success()) {
        return dynkv_tests::skip("Python has no grpcio-tools");
    }
    let home = tempfile::tempdir().unwrap();
    let mut dev = command(DYN, home.path());
    // Starved and unoptimised nodes need more than the usual slack for the megabytes of siblings.
    dev.env(dynkv_net::slack::VARIABLE, "30000");
    let mut dev = Process::start(dev.args(["dev", "--json"]));
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();

    let document = include_str!("../../../../docs/grpc.md");
    let document = document.replace("localhost:7480", ready["http"].as_str().unwrap());
    let block = |language: &str| {
        let rest = document.split(&format!("```{language}\n")).nth(1).expect("a block");
        rest.split("```").next().unwrap_or_default().to_owned()
    };
    let generate = block("sh").lines().last().expect("a command").to_owned();
    let protocol = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/http/proto");
    let generate = generate.replace("crates/http/proto", protocol);
    run(command("sh", home.path()).current_dir(&home).args(["-c", &generate])).ok();
    let large_siblings = "for _ in range(5):
    store.Put(dynkv.PutRequest(key=b'large', value=bytes(1_000_000), blind=True))
assert len(store.Get(dynkv.GetRequest(key=b'large')).siblings) == 5";
    let data = document.split("```python\n").nth(2).unwrap().split("```").next().unwrap();
    let counters = document.split("```python\n").nth(3).unwrap().split("```").next().unwrap();
    let more_counting = "
assert 0 < store.GetMap(dynkv.GetRequest(**bob)).ttl_ms < 8 * 24 * 3_600_000
counter = store.GetCounter(dynkv.GetRequest(**limit))
assert counter.value == 1 and 0 < counter.ttl_ms < 4_000_000, counter
store.ChangeCounter(dynkv.ChangeCounterRequest(**limit, add=5, w=3))
store.ChangeCounter(dynkv.ChangeCounterRequest(**limit, reset=True, context=counter.context, w=3))
touch = dynkv.Operation(touch=dynkv.TouchRequest(**limit, ttl_ms=9_000_000, w=3))
[touched] = store.Batch(dynkv.BatchRequest(operations=[touch]))
events = store.WatchBucket(dynkv.WatchBucketRequest(bucket='limits'), timeout=120)
for state in touched.get, next(event.state for event in events if event.key):
    assert state.quantities == {'value': 5} and state.ttl_ms > 8_000_000, state
events.cancel()
once = dynkv.ChangeMapRequest(**bob, edits=milk, without_id=True)
assert store.ChangeMap(once).quantities == {'milk': 4}
";
    let refusals = "
stale = dynkv.DeleteRequest(**session, if_tag=read.tag)
no_prefix = dynkv.EmptyBucketRequest(bucket='sessions', confirm='sessions', prefix=b'')
clear_one = dynkv.ChangeMapRequest(**bob, edits=[dynkv.MapEdit(field='milk', clear=True)])
for call, request, code in [
    (store.Delete, stale, 'FAILED_PRECONDITION'),
    (lambda it: list(store.EmptyBucket(it)), no_prefix, 'INVALID_ARGUMENT'),
    (store.Put, dynkv.PutRequest(**session, if_tag=''), 'INVALID_ARGUMENT'),
    (store.Put, dynkv.PutRequest(**session, ttl_ms=0), 'INVALID_ARGUMENT'),
    (store.ChangeMap, clear_one, 'INVALID_ARGUMENT'),
    (store.ChangeMap, dynkv.ChangeMapRequest(**bob, edits=milk, id='none'), 'INVALID_ARGUMENT'),
    (store.ChangeCounter, dynkv.ChangeCounterRequest(**limit), 'INVALID_ARGUMENT'),
    (store.Touch, dynkv.TouchRequest(**session, ttl_ms=0), 'INVALID_ARGUMENT'),
]:
    try:
        call(request)
        assert False, request
    except grpc.RpcError as error:
        assert error.code().name == code, error
assert 0 < store.Get(dynkv.GetRequest(**session)).siblings[0].ttl_ms < 2_000_000
store.Delete(dynkv.DeleteRequest(**session, context=read.context))
assert store.Get(dynkv.GetRequest(**session)).concurrent_delete
*_, last = store.EmptyBucket(dynkv.EmptyBucketRequest(bucket='sessions', confirm='sessions'))
assert last.end.complete and last.deleted == 1, last
";
    let watch = include_str!("../../../../docs/watch.md").split("```python\n").nth(1).unwrap();
    let watch = watch.split("```").next().unwrap();
    // The deadline of one call is too short for a busy machine.
    let first = block("python").replace("timeout=1)", "timeout=60)");
    let example = first + data + counters + watch + large_siblings + more_counting + refusals;
    std::fs::write(home.path().join("example.py"), example).unwrap();
    let printed = run(command("python3", home.path()).current_dir(&home).arg("example.py")).ok();
    assert_eq!(printed, "eggs, milk\n2\nalice 3 1\nb'front' [b'open']\n");

    // The Rust code is generated together with this description.
    let describe = generate.replace("--python_out=. --grpc_python_out=.", "-o described");
    run(command("sh", home.path()).current_dir(&home).args(["-c", &describe])).ok();
    let is_current = std::fs::read(home.path().join("described")).unwrap()
        == include_bytes!("../../../../crates/http/src/grpc/generated/descriptor.bin");
    assert!(is_current, "store.proto has changed: run ops/grpc, as its main.rs says");
}

#[test]
fn documented_answers_are_real() {
    if Command::new("curl").arg("--version").output().is_err() {
        return dynkv_tests::skip("curl is not installed");
    }
    let home = tempfile::tempdir().unwrap();
    let mut dev = Process::start(command(DYN, home.path()).args(["dev", "--json"]));
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    let http = ready["http"].as_str().unwrap();

    let document = include_str!("../../../../docs/http.md").replace("localhost:7480", http);
    check_examples(&document, home.path(), "curl() { command curl -sS \"$@\"; }");

    let document = include_str!("../../../../docs/watch.md").replace("localhost:7480", http);
    // A watch does not end, and curl notices only at the next event that its reader has left.
    // So the reader ends curl when it has its lines.
    let prepare = format!(
        r#"dyn() {{ {DYN:?} "$@"; }}
        curl() {{ sh -c 'echo $$ > curl.pid; exec curl -s "$@"' curl "$@"; }}
        head() {{ command head "$@"; kill "$(cat curl.pid)"; }}"#
    );
    check_examples(&document, home.path(), &prepare);
}
