//! A way through all keys that begins after any key, and goes on at the first one after the last.

use bytes::Bytes;

pub(super) struct Circle {
    start: Option<Bytes>,
    place: Option<Bytes>,
    has_wrapped: bool,
}

impl Circle {
    pub(super) fn after(start: Option<Bytes>) -> Circle {
        Circle { has_wrapped: start.is_none(), place: start.clone(), start }
    }

    /// The key after which the next page begins.
    pub(super) fn place(&self) -> Option<Bytes> {
        self.place.clone()
    }

    /// Takes the end of the next page; `None` is the end of the bucket.
    pub(super) fn is_closed_by(&mut self, last: Option<Bytes>) -> bool {
        // A copy, so that a kept place does not hold the memory of its whole page.
        self.place = last.as_deref().map(Bytes::copy_from_slice);
        match last {
            None => std::mem::replace(&mut self.has_wrapped, true),
            Some(last) => self.has_wrapped && self.start.as_ref().is_some_and(|it| last >= it),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `$` is the end of the bucket.
    #[test]
    fn continued_flush_ends_only_after_all_keys() {
        for (start, ends) in [("$", "c m $"), ("m", "t $ c m"), ("m", "$ l n"), ("m", "$ c $")] {
            let key = |text: &'static str| (text != "$").then(|| Bytes::from(text));
            let mut circle = Circle::after(key(start));
            let closed = ends.split(' ').position(|end| circle.is_closed_by(key(end)));
            assert_eq!(closed, Some(ends.len() / 2), "{start}: {ends}");
        }
    }
}
