//! Each model keeps its invariants, and its broken variants do not.

mod founding;
mod reconfig;
