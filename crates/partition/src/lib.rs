#![doc = include_str!("../README.md")]

mod enrolment;
mod list;
mod marks;
mod partition;
mod roll_call;
mod round;
mod seal;
mod succession;

pub use enrolment::Enrolment;
pub use list::{List, Roster};
pub use partition::{Partition, Refusal, Role, Seat, Unsynced};
pub use roll_call::RollCall;
pub use round::{Marks, Round};
pub use seal::{Disk, Reading, Service};
pub use succession::Succession;
