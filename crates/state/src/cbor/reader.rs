//! Reads the usual items of CBOR from a slice.

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor,
    value::{MapAccessDeserializer, StrDeserializer},
};

use super::{ARRAY, BYTES, FALSE, GiveUp, MAP, NEGATIVE, NULL, TEXT, TRUE, UNDEFINED, UNSIGNED};

/// The deepest nesting of arrays and maps. It protects the stack.
const DEPTH_MAX: u8 = 16;

/// The bits of an item's first byte that contain its major type.
const MAJOR: u8 = 0b111 << 5;

pub(super) struct Reader<'de> {
    rest: &'de [u8],
    depth: u8,
}

impl<'de> Reader<'de> {
    /// Decodes an item that takes up all of `bytes`.
    pub(super) fn read_all<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, GiveUp> {
        let mut reader = Reader { rest: bytes, depth: 0 };
        let value = T::deserialize(&mut reader)?;
        if reader.rest.is_empty() { Ok(value) } else { Err(GiveUp) }
    }

    #[inline]
    fn peek(&self) -> Result<u8, GiveUp> {
        self.rest.first().copied().ok_or(GiveUp)
    }

    #[inline]
    fn take<const N: usize>(&mut self) -> Result<[u8; N], GiveUp> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(GiveUp)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Reads the start of an item of the type `major`. Returns its number or its length.
    #[inline]
    fn head(&mut self, major: u8) -> Result<u64, GiveUp> {
        let [first] = self.take()?;
        // Another major type leaves one of the top bits set.
        match first ^ major {
            small @ 0..24 => Ok(small.into()),
            24 => Ok(u8::from_be_bytes(self.take()?).into()),
            25 => Ok(u16::from_be_bytes(self.take()?).into()),
            26 => Ok(u32::from_be_bytes(self.take()?).into()),
            27 => Ok(u64::from_be_bytes(self.take()?)),
            _ => Err(GiveUp),
        }
    }

    #[inline]
    fn length(&mut self, major: u8) -> Result<usize, GiveUp> {
        self.head(major)?.try_into().map_err(|_| GiveUp)
    }

    #[inline]
    fn string(&mut self, major: u8) -> Result<&'de [u8], GiveUp> {
        let length = self.length(major)?;
        self.rest.split_off(..length).ok_or(GiveUp)
    }

    #[inline]
    fn text(&mut self) -> Result<&'de str, GiveUp> {
        str::from_utf8(self.string(TEXT)?).map_err(|_| GiveUp)
    }

    /// Lets `visit` read an array or a map, and checks that it has read all of it.
    #[inline]
    fn nested<T>(
        &mut self,
        major: u8,
        visit: impl FnOnce(&mut Items<'_, 'de>) -> Result<T, GiveUp>,
    ) -> Result<T, GiveUp> {
        let left = self.length(major)?;
        if self.depth == DEPTH_MAX {
            return Err(GiveUp);
        }
        self.depth += 1;
        let mut items = Items { reader: self, left };
        let value = visit(&mut items)?;
        let is_complete = items.left == 0;
        self.depth -= 1;
        if is_complete { Ok(value) } else { Err(GiveUp) }
    }
}

/// Declares methods of a deserializer that do the same as the method `$same`.
macro_rules! same_as {
    ($same:ident: $($method:ident($($unused:ty),*))+) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $(_: $unused,)* visitor: V) -> Result<V::Value, GiveUp> {
            self.$same(visitor)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = GiveUp;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, GiveUp> {
        Err(GiveUp)
    }

    serde::forward_to_deserialize_any!(i128 u128 f32 f64 char unit unit_struct struct ignored_any);
    same_as!(deserialize_u64: deserialize_u8() deserialize_u16() deserialize_u32());
    same_as!(deserialize_i64: deserialize_i8() deserialize_i16() deserialize_i32());
    same_as!(deserialize_str: deserialize_string() deserialize_identifier());
    same_as!(deserialize_bytes: deserialize_byte_buf());
    same_as!(deserialize_seq: deserialize_tuple(usize) deserialize_tuple_struct(&str, usize));

    #[inline]
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, GiveUp> {
        match self.take()? {
            [FALSE] => visitor.visit_bool(false),
            [TRUE] => visitor.visit_bool(true),
            _ => Err(GiveUp),
        }
    }

    #[inline]
    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, GiveUp> {
        visitor.visit_u64(self.head(UNSIGNED)?)
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, GiveUp> {
        let is_negative = self.peek()? & MAJOR == NEGATIVE;
        let number = self.head(if is_negative { NEGATIVE } else { UNSIGNED })?;
        let number = i64::try_from(number).map_err(|_| GiveUp)?;
        visitor.visit_i64(if is_negative { !number } else { number })
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, GiveUp> {
        visitor.visit_str(self.text()?)
    }

    #[inline]
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, GiveUp> {
        visitor.visit_bytes(self.string(BYTES)?)
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, GiveUp> {
        match self.peek()? {
            NULL | UNDEFINED => self.take::<1>().and_then(|_| visitor.visit_none()),
            _ => visitor.visit_some(self),
        }
    }

    #[inline]
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, GiveUp> {
        visitor.visit_newtype_struct(self)
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, GiveUp> {
        self.nested(ARRAY, |items| visitor.visit_seq(items))
    }

    #[inline]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, GiveUp> {
        self.nested(MAP, |items| visitor.visit_map(items))
    }

    /// A variant is its name, or a map from its name to its content.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, GiveUp> {
        match self.peek()? & MAJOR {
            TEXT => visitor.visit_enum(StrDeserializer::new(self.text()?)),
            _ => self.nested(MAP, |items| visitor.visit_enum(MapAccessDeserializer::new(items))),
        }
    }
}

/// The elements of an array, or the entries of a map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = GiveUp;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, GiveUp> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = GiveUp;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, GiveUp> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, GiveUp> {
        seed.deserialize(&mut *self.reader)
    }
}
