//! Macros that declare messages encoded as compact CBOR arrays.

/// Declares a part of a message, as [`dynkv_state::array!`] does, but `#[non_exhaustive]`.
///
/// The struct can thus gain fields, and needs a constructor for other crates. The word `exhaustive`
/// leaves the attribute out. Other crates then build the struct with a literal.
macro_rules! array {
    ($(#[$meta:meta])* exhaustive $vis:vis $name:ident $body:tt) => {
        dynkv_state::array! { $(#[$meta])* $vis $name $body }
    };
    ($(#[$meta:meta])* $vis:vis $name:ident $body:tt) => {
        dynkv_state::array! { $(#[$meta])* #[non_exhaustive] $vis $name $body }
    };
}

/// Like [`array!`], but for a message with a kind. With `=> Reply` it is a request.
macro_rules! message {
    ($(#[$meta:meta])* exhaustive $kind:ident, $name:ident $(=> $reply:ident)? { $($body:tt)+ }) => {
        $crate::array::array! { $(#[$meta])* exhaustive pub $name { $($body)+ } }
        $crate::array::message! { @traits $kind, $name $(=> $reply)? }
    };
    ($(#[$meta:meta])* $kind:ident, $name:ident $(=> $reply:ident)? { $($body:tt)+ }) => {
        $crate::array::array! { $(#[$meta])* pub $name { $($body)+ } }
        $crate::array::message! { @traits $kind, $name $(=> $reply)? }
    };
    (@traits $kind:ident, $name:ident $(=> $reply:ident)?) => {
        impl $crate::Message for $name {
            const KIND: u16 = $crate::kinds::$kind;

            fn to_header(&self) -> Vec<u8> {
                $crate::frame::to_cbor(self)
            }

            fn from_header(header: &[u8]) -> Result<Self, $crate::DecodeError> {
                $crate::frame::from_cbor(header)
            }
        }
        $(impl $crate::Request for $name {
            type Reply = $reply;
        })?
    };
}

pub(crate) use {array, message};
