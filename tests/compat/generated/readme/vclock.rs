fn main() -> Result<(), impl std::fmt::Debug> {
use dynkv_vclock::{CausalContext, Siblings};

// One key, two replicas. A client writes at x; both replicas get it.
let mut x: Siblings<&str, &str> = Siblings::new();
let first = x.put("x", &CausalContext::new(), "milk")?;
let mut y = x.clone();

// The replicas lose touch. Two clients who have both read "milk" write, here and there.
x.put("x", &first.context, "milk, eggs")?;
y.put("y", &first.context, "milk, bread")?;

// In touch again: "milk" is gone, for both had read it; neither of the others is lost.
x.sync(y.clone());
y.sync(x.clone());
assert_eq!(x, y);
assert!(x.values().eq(&["milk, eggs", "milk, bread"]));

// A client reads both and writes what it makes of them.
let read = x.context().clone();
x.put("x", &read, "milk, eggs, bread")?;
y.sync(x);
assert!(y.values().eq(&["milk, eggs, bread"]));
Ok::<(), dynkv_vclock::PutError>(())
}
