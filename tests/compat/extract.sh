#!/usr/bin/env bash
# Writes generated/: the examples and README programs of release 0.1.0, with the edits below.
set -euo pipefail
cd "$(dirname "$0")"
release=f46f597
rm -rf generated
mkdir -p generated/{readme,cart}
cd generated

for crate in gossip merkle net ring; do
    git -C ../../.. archive "$release:crates/$crate/examples" | tar x
done
git -C ../../.. archive "$release:examples/cart/src" | tar x -C cart
# `include!` takes no inner documentation.
sed -i 's|^//!|//|' ./*/main.rs cart/lib.rs rpc_cost.rs

# As rustdoc does: show the hidden lines, and add a missing `main`.
for crate in client gossip merkle net node proto ring vclock; do
    code=$(git show "$release:crates/$crate/README.md" |
        awk '/^```/ { inside = /rust/; next } inside { sub(/^# /, ""); print }')
    if [[ $code != *"fn "* ]]; then
        code=$'fn main() -> Result<(), impl std::fmt::Debug> {\n'$code$'\n}'
    fi
    echo "$code" > "readme/$crate.rs"
done

# Edits where release 0.1.1 uses the same name differently.
sed -i 's/(Founding {/& id: dynkv_ring::FoundingId::new(1),/' readme/ring.rs
sed -i 's/hops: Hops(0)/&, trace: false/' readme/proto.rs
sed -i 's/tick(now, &mut random)/tick(now)/' readme/gossip.rs
sed -i 's/tick(now, || random.next())/tick(now)/' convergence/world.rs
sed -i -e 's/let heartbeats = .*/let Message::Exchange(message) = message else { return 15 };/' \
    -e '/+ number(heartbeats/,/\.sum::/d' \
    -e 's/leaf\.held/leaf.entries/g' convergence/wire.rs
sed -i -e 's/new(&tree, \(.*\), 0x5a17, 1)/new(\&tree).peer_depth(\1).salt(0x5a17)/' \
    -e 's/next_request(&tree, &store)?/next_request(\&tree)/' \
    -e 's/handle(&tree,/& \&store,/' readme/merkle.rs
sed -i -e 's/new(tree, there, salt, together)/new(tree).peer_depth(there).salt(salt)/' \
    -e 's/next_request(tree, store).unwrap()/next_request(tree)/' \
    -e 's/fn take(&mut self, tree: &Tree/&, store: \&impl Entries<Error: Debug>/' \
    -e 's/\(handle\|take\)(tree/&, store/' \
    -e 's/take(&pair.tree/&, \&store/' \
    -e 's/depth_for(\*\?count/& as usize/' cost/*.rs
# When most keys differ, a comparison of 0.1.1 may send up to twice the bytes of all digests.
sed -i 's/min(32 \* total)/min(64 * total)/' cost/main.rs

# Fewer repetitions and nodes: three examples are long measurements.
sed -i 's/\[(10, 1_000), .*\]/[(10, 10), (30, 10)]/; s/\[3, 10, 30, 100\]/[3, 10]/' \
    convergence/main.rs
sed -i 's/^\(const DRAWINGS.* = \).*/\11;/; s/^\(const KEYS.* = \).*/\11_000;/' \
    load_balance/measure.rs
sed -i '/for (in_flight, calls)/s/_000/0/g' rpc_cost.rs
