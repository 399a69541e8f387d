//! Quorums that name their home replicas: majorities of all of them, or of a region.

use alloc::vec::Vec;

/// The smallest number that is more than half of `replicas`.
pub const fn majority(replicas: usize) -> usize {
    replicas / 2 + 1
}

/// Groups of home replicas, and how many of each group must answer.
///
/// A *region* is a list of the home replicas that are near each other.
///
/// ```
/// use dynkv_quorum::Groups;
///
/// let regions = [vec!["oslo", "rome", "riga"], vec!["lima", "quito", "cali"]];
/// let local = Groups::default().majority_of(&regions[0]);
/// assert!(local.are_met(|home| ["oslo", "rome"].contains(home)));
///
/// // A write that must survive the loss of a region.
/// let remote = local.two_of(&regions);
/// assert!(!remote.are_met(|home| ["oslo", "rome", "riga"].contains(home)));
/// assert!(remote.are_met(|home| ["oslo", "rome", "cali"].contains(home)));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Groups<Id>(pub(crate) Vec<(usize, Vec<Id>)>);

/// No condition.
impl<Id> Default for Groups<Id> {
    fn default() -> Self {
        Groups(Vec::new())
    }
}

impl<Id: Copy + Eq> Groups<Id> {
    /// Also needs `count` of these home replicas.
    #[must_use]
    pub fn at_least(mut self, count: usize, homes: &[Id]) -> Self {
        self.0.push((count, homes.to_vec()));
        self
    }

    /// Also needs more than half of these home replicas.
    #[must_use]
    pub fn majority_of(self, homes: &[Id]) -> Self {
        self.at_least(majority(homes.len()), homes)
    }

    /// Also needs a majority in each region.
    #[must_use]
    pub fn majority_of_each(self, regions: &[Vec<Id>]) -> Self {
        regions.iter().fold(self, |groups, region| groups.majority_of(region))
    }

    /// Also needs home replicas of two regions, unless there is only one region.
    #[must_use]
    pub fn two_of(mut self, regions: &[Vec<Id>]) -> Self {
        for region in regions.iter().filter(|_| regions.len() > 1) {
            let others = regions.iter().filter(|other| *other != region);
            self.0.push((1, others.flatten().copied().collect()));
        }
        self
    }

    /// The greatest number of answers that one group needs.
    pub fn greatest(&self) -> usize {
        self.0.iter().map(|(count, _)| *count).max().unwrap_or(0)
    }

    /// Whether enough home replicas of each group have answered.
    pub fn are_met(&self, has_answered: impl Fn(&Id) -> bool) -> bool {
        self.unmet(has_answered).is_none()
    }

    /// The first group with too few answers: the number that it needs, and its home replicas.
    pub fn unmet(&self, has_answered: impl Fn(&Id) -> bool) -> Option<(usize, &[Id])> {
        let mut groups = self.0.iter().map(|(count, homes)| (*count, &homes[..]));
        groups.find(|(count, homes)| homes.iter().filter(|it| has_answered(it)).count() < *count)
    }
}
