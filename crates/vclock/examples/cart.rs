//! A shopping cart on two replicas that lose contact, as in section 4.4 of the Dynamo paper.
//!
//! `cargo run -p dynkv-vclock --example cart`

use std::collections::BTreeSet;

use dynkv_vclock::{CausalContext, PutError, Siblings};

type Cart = BTreeSet<&'static str>;

/// A client reads the cart from a replica, adds an article, and writes the result there.
///
/// It has read the siblings and their context together, so its write replaces exactly those.
fn add(
    replica: &mut Siblings<&'static str, Cart>,
    actor: &'static str,
    article: &'static str,
) -> Result<(), PutError> {
    let context: CausalContext<_> = replica.context().clone();
    let mut cart: Cart = replica.values().flatten().copied().collect();
    cart.insert(article);
    replica.put(actor, &context, cart)?;
    Ok(())
}

fn main() -> Result<(), PutError> {
    // Fixed actors suit only replicas that never restart: see the example `wiped_disk`.
    let mut x = Siblings::new();
    add(&mut x, "x", "milk")?;
    let mut y = x.clone();
    println!("both replicas:   {:?}", x.values().collect::<Vec<_>>());

    // The network fails. Each replica accepts a write that the other does not see.
    add(&mut x, "x", "eggs")?;
    add(&mut y, "y", "bread")?;

    x.merge(y.clone());
    y.merge(x.clone());
    assert_eq!(x, y);
    println!("after the merge: {:?}", x.values().collect::<Vec<_>>());

    // The next client reads both siblings and writes their union.
    add(&mut y, "y", "oats")?;
    x.merge(y);
    println!("after a write:   {:?}", x.values().collect::<Vec<_>>());
    assert!(x.values().eq([&BTreeSet::from(["milk", "eggs", "bread", "oats"])]));
    Ok(())
}
