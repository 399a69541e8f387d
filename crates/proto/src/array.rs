//! Macros that declare messages encoded as compact CBOR arrays.

pub(crate) use dynkv_state::array;

/// Like [`array!`], but for a message with a kind. With `=> Reply` it is a request.
macro_rules! message {
    ($(#[$meta:meta])* $kind:ident, $name:ident $(=> $reply:ident)? { $($body:tt)+ }) => {
        $crate::array::array! { $(#[$meta])* pub $name { $($body)+ } }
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

pub(crate) use message;
