//! Delivery of hints to the home replicas that they are kept for.

mod admin;
mod delivery;

pub(crate) use delivery::HintDelivery;
