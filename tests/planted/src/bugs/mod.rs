//! The table of bugs.

use crate::Bug;

/// Replaces the text `old` of a file by `new`.
pub(crate) struct Edit {
    pub(crate) file: &'static str,
    pub(crate) old: &'static str,
    pub(crate) new: &'static str,
}

/// A bug with its edits.
pub(crate) type Entry = (Bug, &'static [Edit]);

/// Defines a constant of [`Bug`] for each entry, and lists the entries in `BUGS`.
macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident { $($file:literal: $old:literal => $new:literal,)+ })*) => {
        use crate::{Bug, bugs::{Edit, Entry}};

        #[allow(non_upper_case_globals, reason = "they are used like the variants of an enum")]
        impl Bug {
            $($(#[$doc])* pub const $name: Bug = Bug(stringify!($name));)*
        }

        pub(crate) const BUGS: &[Entry] =
            &[$((Bug::$name, &[$(Edit { file: $file, old: $old, new: $new }),+])),*];
    };
}

mod conditions;
mod disks;
pub(crate) mod garbage;
mod keepers;
mod moves;
mod regions;
mod repair;
mod requests;
mod time;
mod watches;

pub(crate) fn all() -> impl Iterator<Item = &'static Entry> {
    let subjects = [
        conditions::BUGS,
        disks::BUGS,
        garbage::BUGS,
        keepers::BUGS,
        moves::BUGS,
        regions::BUGS,
        repair::BUGS,
        requests::BUGS,
        time::BUGS,
        watches::BUGS,
    ];
    subjects.into_iter().flatten()
}
