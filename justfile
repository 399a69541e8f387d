# Daily commands. `just` is optional: CONTRIBUTING.md shows the plain ones.
# docs/internals/testing.md describes the levels of tests.

_default:
    @{{ just_executable() }} --list --unsorted

# Format, lints, and the tests of the pure crates
check:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --all-features --locked -- -D warnings
    cargo test --locked --all-features -p dynkv-vclock -p dynkv-ring -p dynkv-gossip -p dynkv-merkle -p dynkv-quorum -p dynkv-partition -p dynkv-state -p dynkv-proto

# Tests of the first level with NAME in their names; `-p PACKAGE` builds less
test NAME *PACKAGE="--workspace":
    cargo test --locked {{ PACKAGE }} {{ NAME }}

# One simulated cluster, with all faults and requests; `--log dynkv_node=debug` adds the nodes' logs
sim SEED *OPTIONS:
    cargo run --release --locked -p dynkv-sim -- --seed {{ SEED }} --trace {{ OPTIONS }}

# Rewrite the pins and the generated pages after a deliberate change
record:
    .ci/record

# Everything that must pass before a change lands
ci:
    .ci/run
