//! Writes the usual items of CBOR, each in its shortest form.

use serde::ser::{
    Impossible, Serialize, SerializeMap, SerializeSeq, SerializeTuple, SerializeTupleStruct,
    Serializer,
};

use super::{ARRAY, BYTES, FALSE, GiveUp, MAP, NEGATIVE, NULL, TEXT, TRUE, UNSIGNED};

pub(super) struct Writer<'a>(pub(super) &'a mut Vec<u8>);

/// The result of writing an item.
type Written<T = ()> = Result<T, GiveUp>;

impl Writer<'_> {
    /// Writes the start of an item of the type `major`, with its number or its length.
    #[inline]
    fn head(&mut self, major: u8, number: u64) {
        match u8::try_from(number) {
            Ok(small @ 0..24) => self.0.push(major | small),
            _ => self.long_head(major, number),
        }
    }

    fn long_head(&mut self, major: u8, number: u64) {
        let (form, length) = match number {
            0..=0xff => (24, 1),
            0x100..=0xffff => (25, 2),
            0x1_0000..=0xffff_ffff => (26, 4),
            _ => (27, 8),
        };
        self.0.push(major | form);
        self.0.extend_from_slice(&number.to_be_bytes()[8 - length..]);
    }

    fn string(&mut self, major: u8, bytes: &[u8]) {
        self.head(major, bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }
}

/// Declares methods of a serializer that pass a narrow number to the method `$wide`.
macro_rules! widened {
    ($wide:ident: $($method:ident($number:ty))+) => {$(
        #[inline]
        fn $method(self, number: $number) -> Written {
            self.$wide(number.into())
        }
    )+};
}

/// Declares methods of a serializer that give up.
macro_rules! unusual {
    ($($method:ident($($unused:ty),*) -> $result:ty;)+) => {$(
        fn $method(self, $(_: $unused),*) -> Written<$result> {
            Err(GiveUp)
        }
    )+};
}

impl Serializer for &mut Writer<'_> {
    type Ok = ();
    type Error = GiveUp;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeMap = Self;
    type SerializeStruct = Impossible<(), GiveUp>;
    type SerializeTupleVariant = Impossible<(), GiveUp>;
    type SerializeStructVariant = Impossible<(), GiveUp>;

    fn is_human_readable(&self) -> bool {
        false
    }

    widened!(serialize_u64: serialize_u8(u8) serialize_u16(u16) serialize_u32(u32));
    widened!(serialize_i64: serialize_i8(i8) serialize_i16(i16) serialize_i32(i32));
    unusual! {
        serialize_f32(f32) -> ();
        serialize_f64(f64) -> ();
        serialize_char(char) -> ();
        serialize_unit() -> ();
        serialize_unit_struct(&str) -> ();
        serialize_struct(&str, usize) -> Self::SerializeStruct;
        serialize_tuple_variant(&str, u32, &str, usize) -> Self::SerializeTupleVariant;
        serialize_struct_variant(&str, u32, &str, usize) -> Self::SerializeStructVariant;
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Written {
        self.0.push(if value { TRUE } else { FALSE });
        Ok(())
    }

    #[inline]
    fn serialize_u64(self, number: u64) -> Written {
        self.head(UNSIGNED, number);
        Ok(())
    }

    fn serialize_i64(self, number: i64) -> Written {
        let (major, number) = if number < 0 { (NEGATIVE, !number) } else { (UNSIGNED, number) };
        self.head(major, number.unsigned_abs());
        Ok(())
    }

    #[inline]
    fn serialize_str(self, text: &str) -> Written {
        self.string(TEXT, text.as_bytes());
        Ok(())
    }

    #[inline]
    fn serialize_bytes(self, bytes: &[u8]) -> Written {
        self.string(BYTES, bytes);
        Ok(())
    }

    #[inline]
    fn serialize_none(self) -> Written {
        self.0.push(NULL);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Written {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Written {
        self.serialize_str(variant)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Written {
        self.serialize_map(Some(1))?.serialize_entry(variant, value)
    }

    #[inline]
    fn serialize_seq(self, length: Option<usize>) -> Written<Self> {
        self.serialize_tuple(length.ok_or(GiveUp)?)
    }

    #[inline]
    fn serialize_tuple(self, length: usize) -> Written<Self> {
        self.head(ARRAY, length as u64);
        Ok(self)
    }

    #[inline]
    fn serialize_tuple_struct(self, _: &str, length: usize) -> Written<Self> {
        self.serialize_tuple(length)
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Written<Self> {
        self.head(MAP, length.ok_or(GiveUp)? as u64);
        Ok(self)
    }
}

/// Implements a trait for the items of an array or a map: they follow each other without an end.
macro_rules! items {
    ($trait:ident: $($method:ident)+) => {
        impl $trait for &mut Writer<'_> {
            type Ok = ();
            type Error = GiveUp;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Written {
                item.serialize(&mut **self)
            })+

            #[inline]
            fn end(self) -> Written {
                Ok(())
            }
        }
    };
}

items!(SerializeSeq: serialize_element);
items!(SerializeTuple: serialize_element);
items!(SerializeTupleStruct: serialize_field);
items!(SerializeMap: serialize_key serialize_value);
