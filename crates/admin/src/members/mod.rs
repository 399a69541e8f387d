//! Changes of the members: [`plan()`] shows their effect, and [`apply()`] makes them.

mod apply;
mod changes;
pub mod describe;
mod layout;
mod plan;
mod risk;
pub mod spec;
mod whole_hosts;

pub use self::apply::{Applied, Order, apply};
pub use self::changes::{Changes, Newcomer, Replacement, Setting, parse_weight};
pub use self::layout::Naming;
pub use self::plan::*;
pub use self::risk::Risk;
