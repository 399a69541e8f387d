//! The values that are written: random bytes, which cannot be compressed.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use rand::{Rng, RngExt};
use rand_distr::{Distribution, LogNormal};
use thiserror::Error;

/// The least size of the buffer of random bytes from which values are cut. Filling each value anew
/// would cost as much as sending it.
const POOL_BYTES: usize = 4 << 20;

/// The sizes of values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueBytes {
    /// All values have this size.
    Fixed(u32),
    /// From `min` to `max`, both included.
    Uniform {
        /// The least size.
        min: u32,
        /// The greatest size.
        max: u32,
    },
    /// Half of the values are shorter than `median`; `sigma` is the standard deviation of the
    /// natural logarithm.
    LogNormal {
        /// The median size.
        median: u32,
        /// How widely the sizes spread.
        sigma: f64,
    },
}

/// Why a text does not describe the sizes of values.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "'{0}' is not a size of values: write BYTES, uniform:MIN-MAX or lognormal:MEDIAN:SIGMA, for example lognormal:1024:0.8"
)]
pub struct ValueBytesError(String);

impl ValueBytes {
    /// The largest size, unless the distribution is unbounded.
    fn max(self) -> Option<u32> {
        match self {
            ValueBytes::Fixed(bytes) => Some(bytes),
            ValueBytes::Uniform { max, .. } => Some(max),
            ValueBytes::LogNormal { .. } => None,
        }
    }
}

impl FromStr for ValueBytes {
    type Err = ValueBytesError;

    fn from_str(text: &str) -> Result<ValueBytes, ValueBytesError> {
        let size = |text| dynkv_admin::text::parse_bytes(text)?.try_into().ok();
        let parsed = if let Some(range) = text.strip_prefix("uniform:") {
            range.split_once('-').and_then(|(min, max)| {
                let (min, max) = (size(min)?, size(max)?);
                (min <= max).then_some(ValueBytes::Uniform { min, max })
            })
        } else if let Some(shape) = text.strip_prefix("lognormal:") {
            shape.split_once(':').and_then(|(median, sigma)| {
                let (median, sigma) = (size(median)?, sigma.parse::<f64>().ok()?);
                (median > 0 && (0.0..=10.0).contains(&sigma))
                    .then_some(ValueBytes::LogNormal { median, sigma })
            })
        } else {
            size(text).map(ValueBytes::Fixed)
        };
        parsed.ok_or_else(|| ValueBytesError(text.to_owned()))
    }
}

/// The form of the command line.
impl fmt::Display for ValueBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueBytes::Fixed(bytes) => write!(f, "{bytes}"),
            ValueBytes::Uniform { min, max } => write!(f, "uniform:{min}-{max}"),
            ValueBytes::LogNormal { median, sigma } => write!(f, "lognormal:{median}:{sigma}"),
        }
    }
}

/// The error if values would be larger than the bucket allows.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "values of {bytes} bytes are larger than the bucket allows ({limit} bytes): use smaller ones, or raise its value_bytes_max with `dyn bucket set`"
)]
pub(crate) struct OverLimit {
    bytes: u32,
    limit: u32,
}

/// Draws values.
#[derive(Debug)]
pub(crate) struct Values {
    pool: Bytes,
    bytes: ValueBytes,
    /// The bucket's limit. Sizes of an unbounded distribution are cut off here.
    limit: u32,
}

impl Values {
    pub(crate) fn new(
        bytes: ValueBytes,
        limit: u32,
        rng: &mut impl Rng,
    ) -> Result<Values, OverLimit> {
        let longest = bytes.max().unwrap_or(limit);
        if longest > limit {
            return Err(OverLimit { bytes: longest, limit });
        }
        let mut pool = vec![0; POOL_BYTES.max(longest as usize * 2)];
        rng.fill_bytes(&mut pool);
        Ok(Values { pool: pool.into(), bytes, limit })
    }

    pub(crate) fn draw(&self, rng: &mut impl Rng) -> Bytes {
        let bytes = match self.bytes {
            ValueBytes::Fixed(bytes) => bytes,
            ValueBytes::Uniform { min, max } => rng.random_range(min..=max),
            ValueBytes::LogNormal { median, sigma } => {
                let shape = LogNormal::new(f64::from(median).ln(), sigma);
                // Converting a float to an integer saturates.
                (shape.expect("sigma is finite and not negative").sample(rng) as u32)
                    .clamp(1, self.limit)
            }
        } as usize;
        let begin = rng.random_range(0..=self.pool.len() - bytes);
        self.pool.slice(begin..begin + bytes)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    fn lengths(text: &str, limit: u32) -> Vec<usize> {
        let mut rng = SmallRng::seed_from_u64(3);
        let values = Values::new(text.parse().unwrap(), limit, &mut rng).unwrap();
        let mut lengths: Vec<usize> = (0..2001).map(|_| values.draw(&mut rng).len()).collect();
        lengths.sort_unstable();
        lengths
    }

    #[test]
    fn sizes_follow_the_distribution() {
        let fixed = lengths("1024", 1 << 20);
        assert_eq!((fixed[0], fixed[2000]), (1024, 1024));
        assert_eq!(lengths("0", 1)[2000], 0);
        let uniform = lengths("uniform:10-20", 20);
        assert_eq!((uniform[0], uniform[2000]), (10, 20));
        let skewed = lengths("lognormal:1000:1", 4000);
        assert!((900..1100).contains(&skewed[1000]), "median {}", skewed[1000]);
        // With a deviation of one, 16 % lie below 1000/e.
        let low = skewed.partition_point(|bytes| *bytes < 368) as f64 / 2001.0;
        assert!((0.12..0.20).contains(&low), "{low}");
        assert_eq!(skewed[2000], 4000);
        assert_eq!(lengths("lognormal:1000:0", 4000)[0], lengths("lognormal:1000:0", 4000)[2000]);
    }

    #[test]
    fn equal_seeds_draw_equal_values() {
        let draw = |seed| {
            let mut rng = SmallRng::seed_from_u64(seed);
            let values = Values::new(ValueBytes::Fixed(64), 64, &mut rng).unwrap();
            [values.draw(&mut rng), values.draw(&mut rng)]
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        assert_ne!(draw(1)[0], draw(1)[1]);
    }

    #[test]
    fn descriptions_round_trip() {
        for text in ["1024", "uniform:1-2", "lognormal:1024:0.5"] {
            assert_eq!(text.parse::<ValueBytes>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "1 kilo",
            "-1",
            "uniform:2-1",
            "uniform:2",
            "lognormal:0:1",
            "lognormal:1:-1",
            "lognormal:1:NaN",
        ] {
            assert!(text.parse::<ValueBytes>().is_err(), "{text}");
        }
        let mut rng = SmallRng::seed_from_u64(3);
        let error = Values::new(ValueBytes::Fixed(11), 10, &mut rng).unwrap_err();
        assert_eq!(error, OverLimit { bytes: 11, limit: 10 });
    }
}
