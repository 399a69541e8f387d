//! The names of release 0.1.0, as deprecated wrappers.

#![allow(deprecated)]

use crate::{Comparison, PendingAnswer, ReplyError, Request, Tree};

#[doc(hidden)]
#[deprecated(note = "use `PendingAnswer`")]
pub type Answering<'a> = PendingAnswer;

#[doc(hidden)]
#[deprecated(note = "use `ReplyError`")]
pub type Refused = ReplyError;

#[expect(non_upper_case_globals, reason = "stands for a variant")]
impl ReplyError {
    #[doc(hidden)]
    #[deprecated(note = "use `Index`")]
    pub const Place: Self = Self::Index;
}

impl Tree {
    #[doc(hidden)]
    #[deprecated(note = "use `begin_answer`")]
    pub fn answering<'a>(&self, request: &'a Request) -> Answering<'a> {
        self.begin_answer(request)
    }
}

impl Comparison {
    #[doc(hidden)]
    #[deprecated(note = "use `in_flight`")]
    pub fn under_way(&self) -> usize {
        self.in_flight()
    }
}
