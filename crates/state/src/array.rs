//! Macros that declare structs encoded as compact CBOR arrays.

use std::{fmt, marker::PhantomData};

use serde::de::{
    Deserialize, Deserializer, IgnoredAny, SeqAccess, Visitor, value::SeqAccessDeserializer,
};

/// Declares a struct that is encoded as an array of its fields, in order.
///
/// Add new fields at the end, with `= default`. Then messages of older peers, which are shorter,
/// can still be decoded. Surplus elements from newer peers are skipped.
///
/// Give each new struct `#[non_exhaustive]` and a constructor. Otherwise a further field breaks the
/// programs that build it.
///
/// serde's derive would write the names of the fields into every message. Tuple structs do not, but
/// have no field names in the code, and refuse shorter arrays.
#[doc(hidden)]
#[macro_export]
macro_rules! array {
    ($(#[$meta:meta])* $vis:vis $name:ident { $($(#[$fmeta:meta])* $field:ident : $ty:ty $(= $default:expr)?),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        $vis struct $name { $($(#[$fmeta])* pub $field: $ty),+ }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeTuple;
                let mut tuple = serializer.serialize_tuple([$(stringify!($field)),+].len())?;
                $(tuple.serialize_element(&self.$field)?;)+
                tuple.end()
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Fields;
                impl<'de> serde::de::Visitor<'de> for Fields {
                    type Value = $name;
                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str(concat!("an array: ", stringify!($name)))
                    }
                    fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut seq: A) -> Result<$name, A::Error> {
                        let value = $name { $($field: $crate::element!(seq, $field $(, $default)?)),+ };
                        while seq.next_element::<serde::de::IgnoredAny>()?.is_some() {}
                        Ok(value)
                    }
                }
                deserializer.deserialize_seq(Fields)
            }
        }
    };
}

/// Reads the next element of an array. If there is none, returns the default, or an error that
/// names the field.
#[doc(hidden)]
#[macro_export]
macro_rules! element {
    ($seq:ident, $field:ident) => {
        match $seq.next_element()? {
            Some(value) => value,
            None => return Err(serde::de::Error::missing_field(stringify!($field))),
        }
    };
    ($seq:ident, $field:ident, $default:expr) => {
        match $seq.next_element()? {
            Some(value) => value,
            None => $default,
        }
    };
}

/// A value with the length of its array, which shows whether elements were skipped.
pub(crate) struct Counted<T> {
    pub(crate) value: T,
    pub(crate) elements: Option<usize>,
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Counted<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Count<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Count<T> {
            type Value = Counted<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array")
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Counted<T>, A::Error> {
                let elements = seq.size_hint();
                let value = T::deserialize(SeqAccessDeserializer::new(&mut seq))?;
                while elements.is_some() && seq.next_element::<IgnoredAny>()?.is_some() {}
                Ok(Counted { value, elements })
            }
        }
        deserializer.deserialize_seq(Count(PhantomData))
    }
}
