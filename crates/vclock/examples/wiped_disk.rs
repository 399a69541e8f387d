//! A replica loses its disk. Its next write survives only if it continues as a new actor.
//!
//! `cargo run -p dynkv-vclock --example wiped_disk`

use dynkv_vclock::{CausalContext, PutError, Siblings};

fn main() -> Result<(), PutError> {
    let nothing = CausalContext::new();
    let old_actor: u64 = rand::random();
    let mut x = Siblings::new();
    let first = x.put(old_actor, &nothing, "milk")?;
    x.put(old_actor, &first.context, "milk, bread")?;
    let neighbour = x;

    // The disk of x is replaced. The old actor gives its next write the dot of "milk", which the
    // neighbour knows as replaced. `clash` has no value left to compare.
    for (name, actor) in [("the old actor", old_actor), ("a new actor", rand::random())] {
        let mut x = Siblings::new();
        x.put(actor, &nothing, "eggs")?;
        assert_eq!(neighbour.clash(&x), None);
        x.merge(neighbour.clone());
        println!("with {name}: {:?}", x.values().collect::<Vec<_>>());
        assert_eq!(x.values().any(|value| *value == "eggs"), actor != old_actor);
    }
    Ok(())
}
