//! Changes of the number of replicas, and the regions of zones.
//!
//! Both are kinds of [`Change::Other`].

use alloc::collections::BTreeMap;
use alloc::string::String;

use crate::{Change, Founding, InvalidChange, Member};

/// The payload is one byte.
const REPLICAS: u16 = 32;

/// The payload has a zone and its region in turn. Each text follows one byte with its length.
const REGIONS: u16 = 33;

/// A change of the number of replicas, or of the regions.
///
/// # Examples
///
/// ```
/// use dynkv_ring::Layout;
///
/// let change = Layout::Replicas(5).to_change()?;
/// assert_eq!(Layout::of(&change), Some(Layout::Replicas(5)));
/// # Ok::<(), dynkv_ring::InvalidChange>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Layout {
    /// Each partition gets this many replicas, from 1 to 16.
    Replicas(u8),
    /// Each of these zones belongs to its region for good. The ring ignores regions.
    Regions(BTreeMap<String, String>),
}

impl Layout {
    /// The change of a history that has this effect.
    ///
    /// # Errors
    ///
    /// If the number or a name is outside its limits.
    pub fn to_change(&self) -> Result<Change, InvalidChange> {
        match self {
            Self::Replicas(replicas @ 1..=Founding::MAX_REPLICAS) => {
                Ok(Change::Other { kind: REPLICAS, payload: [*replicas].into() })
            }
            Self::Replicas(replicas) => Err(InvalidChange::Replicas { replicas: *replicas }),
            Self::Regions(zones) => {
                let is_valid = |(zone, region): (&String, &String)| {
                    (1..=Member::MAX_DOMAIN_LEN).contains(&zone.len()) && is_region_name(region)
                };
                if !(1..=256).contains(&zones.len()) || !zones.iter().all(is_valid) {
                    return Err(InvalidChange::Regions);
                }
                let texts = zones.iter().flat_map(|(zone, region)| [zone, region]);
                let bytes = texts.flat_map(|it| [it.len() as u8].into_iter().chain(it.bytes()));
                Ok(Change::Other { kind: REGIONS, payload: bytes.collect() })
            }
        }
    }

    /// The effect of `change`, if [`to_change`](Self::to_change) has made it.
    #[must_use]
    pub fn of(change: &Change) -> Option<Self> {
        let layout = match change {
            Change::Other { kind: REPLICAS, payload } => Self::Replicas(*payload.first()?),
            Change::Other { kind: REGIONS, payload } => {
                let mut rest = &payload[..];
                let mut text = || {
                    let (len, tail) = rest.split_first()?;
                    let (text, tail) = tail.split_at_checked(usize::from(*len))?;
                    rest = tail;
                    String::from_utf8(text.into()).ok()
                };
                Self::Regions(core::iter::from_fn(|| text().zip(text())).collect())
            }
            _ => return None,
        };
        (layout.to_change().as_ref() == Ok(change)).then_some(layout)
    }
}

pub(crate) fn is_region_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=32).contains(&name.len()) && name.bytes().all(is_allowed)
}
