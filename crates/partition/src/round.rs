//! The numbers of rounds, and the marks that a node keeps of them.

use std::fmt;

use dynkv_vclock::HybridTime;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The number of a garbage collection round of a partition, the ballot of a reconfiguration, or the
/// number of an attempt to found a cluster.
///
/// Rounds are unique and ordered. The default, zero, is before all others.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Round(
    /// A counter, higher than that of any round that the initiator knows.
    pub u64,
    /// A random number, so that two nodes that start a round at the same time start different
    /// ones.
    pub u64,
);

impl Round {
    /// The lowest counter of a garbage collection round with this [floor](Round::floor_ms).
    pub fn counter_at(floor_ms: u64) -> u64 {
        // Half of the range is left for later rounds, even if all clocks are absurd.
        HybridTime::from_parts(floor_ms.min(HybridTime::WALL_MS_MAX / 2), 0).as_u64()
    }

    /// A member that has promised this round refuses changes of maps with an earlier id.
    ///
    /// As part of the counter, the floor is stored, sent and inherited with the marks.
    pub fn floor_ms(self) -> u64 {
        HybridTime::from_u64(self.0).wall_ms()
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:016x}", self.0, self.1)
    }
}

/// The latest garbage collection rounds of a partition that a member has promised, agreed to, and
/// knows to be decided.
///
/// Every message that contains a state also contains the sender's marks from before the state was
/// read. On the wire they are a byte string: empty before the first round, one round (16 bytes) if
/// all three are equal, otherwise three rounds (48 bytes).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Marks {
    /// The latest round that the member has promised.
    pub promise: Round,
    /// The latest round to which the member has agreed.
    pub agreed: Round,
    /// The latest round that the member knows to be decided.
    pub decided: Round,
}

impl Marks {
    /// The marks of a merged state, from those of its two parts. `None` if one part misses a
    /// decision that the other knows: it may contain what was collected.
    pub fn merged(self, other: Marks) -> Option<Marks> {
        // Take the lower marks: a state with marks that are too low is refused and read again, but
        // marks that are too high would let collected versions back in.
        let marks = Marks {
            promise: self.promise.min(other.promise),
            agreed: self.agreed.min(other.agreed),
            decided: self.decided.max(other.decided),
        };
        (marks.agreed >= marks.decided).then_some(marks)
    }

    /// The later one of each mark.
    #[must_use]
    pub fn latest(self, other: Marks) -> Marks {
        Marks {
            promise: self.promise.max(other.promise),
            agreed: self.agreed.max(other.agreed),
            decided: self.decided.max(other.decided),
        }
    }

    /// Encodes the marks for the wire.
    pub fn to_bytes(self) -> Vec<u8> {
        let Marks { promise, agreed, decided } = self;
        let rounds: &[Round] = match self {
            _ if self == Marks::default() => &[],
            _ if promise == agreed && agreed == decided => &[promise],
            _ => &[promise, agreed, decided],
        };
        let mut out = Vec::with_capacity(rounds.len() * 16);
        for Round(counter, nonce) in rounds {
            out.extend_from_slice(&counter.to_be_bytes());
            out.extend_from_slice(&nonce.to_be_bytes());
        }
        out
    }

    /// Decodes marks from [`to_bytes`](Marks::to_bytes). `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Marks> {
        let round = |at: usize| {
            let number = |at: usize| bytes.get(at..at + 8)?.try_into().ok().map(u64::from_be_bytes);
            Some(Round(number(at)?, number(at + 8)?))
        };
        match bytes.len() {
            0 => Some(Marks::default()),
            16 => round(0).map(|round| Marks { promise: round, agreed: round, decided: round }),
            48 => Some(Marks { promise: round(0)?, agreed: round(16)?, decided: round(32)? }),
            _ => None,
        }
    }
}

impl Serialize for Marks {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.to_bytes())
    }
}

impl<'de> Deserialize<'de> for Marks {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Marks, D::Error> {
        struct Rounds;
        impl de::Visitor<'_> for Rounds {
            type Value = Marks;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("0, 16 or 48 bytes")
            }
            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Marks, E> {
                Marks::from_bytes(bytes).ok_or_else(|| E::invalid_length(bytes.len(), &self))
            }
        }
        deserializer.deserialize_bytes(Rounds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_survive_encoding_in_0_16_or_48_bytes() {
        let one = Round(1, 7);
        let two = Round(2, u64::MAX);
        for (marks, len) in [
            (Marks::default(), 0),
            (Marks { promise: one, agreed: one, decided: one }, 16),
            (Marks { promise: two, agreed: one, decided: Round::default() }, 48),
        ] {
            let bytes = marks.to_bytes();
            assert_eq!((bytes.len(), Marks::from_bytes(&bytes)), (len, Some(marks)));
        }
        assert_eq!(Marks::from_bytes(&[0; 47]), None);
        assert!(one < two && Round(2, 0) < two);
    }
}
