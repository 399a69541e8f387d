//! The programs of release 0.1.0 in one binary. The variable `PROGRAM` selects one, so that the
//! arguments are its own.

#![allow(
    deprecated,
    unused,
    clippy::all,
    clippy::pedantic,
    reason = "released code stays as it is"
)]

use std::process::{ExitCode, Termination};

// Paths that the cart and `load_balance` expect at the root of their crates.
extern crate self as dynkv_example_cart;
include!("../generated/cart/lib.rs");
use load_balance::at_root as measure;

macro_rules! programs {
    ($($name:ident: $path:literal $({ $more:item })?,)+) => {
        $(mod $name {
            include!(concat!("../generated/", $path));
            $($more)?
            pub(crate) fn start() -> impl crate::Termination {
                main()
            }
        })+

        fn main() -> ExitCode {
            match std::env::var("PROGRAM").as_deref() {
                $(Ok(stringify!($name)) => $name::start().report(),)+
                _ => panic!("set PROGRAM to one of {}", stringify!($($name),+)),
            }
        }
    };
}

programs! {
    convergence: "convergence/main.rs",
    cost: "cost/main.rs",
    load_balance: "load_balance/main.rs" {
        pub(crate) mod at_root { pub(crate) use super::measure::*; }
    },
    rpc_cost: "rpc_cost.rs",
    shopping_cart: "cart/main.rs",
    readme_client: "readme/client.rs",
    readme_gossip: "readme/gossip.rs",
    readme_merkle: "readme/merkle.rs",
    readme_net: "readme/net.rs",
    readme_proto: "readme/proto.rs",
    readme_ring: "readme/ring.rs",
    readme_vclock: "readme/vclock.rs",
}

/// Only compiled: it names a fixed port and a directory of the system.
mod readme_node {
    include!("../generated/readme/node.rs");
}
