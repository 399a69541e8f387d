//! The binary form of the values in messages.
//!
//! Numbers are LEB128: seven bits a byte, the lowest first. Lists, strings and byte strings begin
//! with their length. An `Option` begins with 0 or 1.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// A value with a binary form: node ids, and everything that a payload sends.
///
/// Implemented for `bool`, unsigned integers, `i64`, vectors, strings, socket addresses, options,
/// tuples, and the types of this crate. Your own type implements it by means of these:
///
/// ```
/// use dynkv_gossip::Codec;
///
/// struct Shard { number: u32, owner: String }
///
/// impl Codec for Shard {
///     fn encode(&self, to: &mut Vec<u8>) {
///         self.number.encode(to);
///         self.owner.encode(to);
///     }
///
///     fn decode(from: &mut &[u8]) -> Option<Self> {
///         Some(Self { number: u32::decode(from)?, owner: String::decode(from)? })
///     }
/// }
/// ```
pub trait Codec: Sized {
    /// Appends the value to `to`.
    fn encode(&self, to: &mut Vec<u8>);

    /// Removes a value from the front of `from`. `None` if there is no valid one. Must not panic,
    /// whatever the bytes are, nor reserve memory for a length that they only claim.
    fn decode(from: &mut &[u8]) -> Option<Self>;
}

/// Removes `count` bytes from the front.
pub(crate) fn take<'a>(from: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (taken, rest) = from.split_at_checked(count)?;
    *from = rest;
    Some(taken)
}

pub(crate) fn encode_list<T: Codec>(list: &[T], to: &mut Vec<u8>) {
    (list.len() as u64).encode(to);
    list.iter().for_each(|element| element.encode(to));
}

pub(crate) fn decode_list<T: Codec>(from: &mut &[u8], max: usize) -> Option<Vec<T>> {
    let count = u64::decode(from).filter(|count| *count <= max as u64)?;
    let mut list = Vec::new();
    for _ in 0..count {
        list.push(T::decode(from)?);
    }
    Some(list)
}

impl Codec for u8 {
    fn encode(&self, to: &mut Vec<u8>) {
        to.push(*self);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        take(from, 1).map(|byte| byte[0])
    }
}

impl Codec for bool {
    fn encode(&self, to: &mut Vec<u8>) {
        to.push(u8::from(*self));
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        u8::decode(from)?.try_into().ok()
    }
}

impl Codec for u128 {
    fn encode(&self, to: &mut Vec<u8>) {
        let mut rest = *self;
        while rest > 0x7f {
            to.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        to.push(rest as u8);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let mut number = 0;
        for shift in (0..Self::BITS).step_by(7) {
            let byte = u8::decode(from)?;
            let bits = Self::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return None;
            }
            number |= bits << shift;
            if byte <= 0x7f {
                return Some(number);
            }
        }
        None
    }
}

macro_rules! numbers {
    ($($type:ty),+) => {
        $(impl Codec for $type {
            fn encode(&self, to: &mut Vec<u8>) {
                u128::from(*self).encode(to);
            }

            fn decode(from: &mut &[u8]) -> Option<Self> {
                u128::decode(from)?.try_into().ok()
            }
        })+
    };
}

numbers!(u16, u32, u64);

impl Codec for usize {
    fn encode(&self, to: &mut Vec<u8>) {
        (*self as u64).encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        u64::decode(from)?.try_into().ok()
    }
}

/// The lowest bit is the sign, so that small negative numbers are short, too.
impl Codec for i64 {
    fn encode(&self, to: &mut Vec<u8>) {
        ((self << 1) ^ (self >> 63)).cast_unsigned().encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        u64::decode(from).map(|bits| (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed())
    }
}

impl<const N: usize> Codec for [u8; N] {
    fn encode(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(self);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        take(from, N)?.try_into().ok()
    }
}

/// Each element needs at least one byte.
impl<T: Codec> Codec for Vec<T> {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_list(self, to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        decode_list(from, from.len())
    }
}

impl Codec for String {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_list(self.as_bytes(), to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Vec::decode(from)?).ok()
    }
}

impl Codec for Box<[u8]> {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_list(self, to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Vec::decode(from).map(Into::into)
    }
}

impl Codec for Box<str> {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_list(self.as_bytes(), to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        String::decode(from).map(Into::into)
    }
}

impl Codec for SocketAddr {
    fn encode(&self, to: &mut Vec<u8>) {
        match self.ip() {
            IpAddr::V4(ip) => (4u8, ip.octets()).encode(to),
            IpAddr::V6(ip) => (6u8, ip.octets()).encode(to),
        }
        self.port().to_le_bytes().encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let ip = match u8::decode(from)? {
            4 => Ipv4Addr::from(<[u8; 4]>::decode(from)?).into(),
            6 => Ipv6Addr::from(<[u8; 16]>::decode(from)?).into(),
            _ => return None,
        };
        Some(Self::new(ip, u16::from_le_bytes(Codec::decode(from)?)))
    }
}

impl<T: Codec> Codec for Option<T> {
    fn encode(&self, to: &mut Vec<u8>) {
        to.push(u8::from(self.is_some()));
        self.iter().for_each(|value| value.encode(to));
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        match u8::decode(from)? {
            0 => Some(None),
            1 => T::decode(from).map(Some),
            _ => None,
        }
    }
}

macro_rules! tuple {
    ($($part:ident $at:tt),*) => {
        impl<$($part: Codec),*> Codec for ($($part,)*) {
            fn encode(&self, _to: &mut Vec<u8>) {
                $(self.$at.encode(_to);)*
            }

            fn decode(_from: &mut &[u8]) -> Option<Self> {
                Some(($($part::decode(_from)?,)*))
            }
        }
    };
}

tuple!();
tuple!(A 0);
tuple!(A 0, B 1);
tuple!(A 0, B 1, C 2);
tuple!(A 0, B 1, C 2, D 3);
