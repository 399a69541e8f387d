//! Functions that refuse input with which a [`Quorum`] would overstate the copies.

use core::fmt;

use crate::{Contact, Groups, Hosts, Need, Quorum};

/// Why a `try_` function of [`Quorum`] has refused its input. Nothing was counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuorumError<Id> {
    /// There are more than 255 home replicas.
    TooManyHomes,
    /// This home replica occurs twice in a list.
    Repeated(Id),
    /// These home replicas share a host.
    SharedHost(Id, Id),
    /// A slot or a group names this node, which is not a home replica.
    NotAHome(Id),
}

impl<Id: fmt::Display> fmt::Display for QuorumError<Id> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooManyHomes => f.write_str("too many home replicas: name at most 255"),
            Self::Repeated(id) => write!(f, "the home replica {id} is listed twice: list it once"),
            Self::SharedHost(a, b) => {
                write!(f, "the home replicas {a} and {b} share a host: choose distinct hosts")
            }
            Self::NotAHome(id) => {
                write!(f, "{id} is not a home replica: name home replicas in slots and groups")
            }
        }
    }
}

impl<Id: fmt::Debug + fmt::Display> core::error::Error for QuorumError<Id> {}

impl<'a, Id: Copy + Ord> Quorum<'a, Id> {
    /// Begins to count a request to the home replicas `homes`.
    ///
    /// # Errors
    /// If home replicas are repeated or share a host, or if there are more than 255.
    pub fn try_new(
        need: Need,
        homes: &'a [Id],
        hosts: &'a Hosts<Id>,
    ) -> Result<Self, QuorumError<Id>> {
        check_distinct(homes, hosts)?;
        Ok(Quorum::new(need, homes, hosts))
    }

    /// Like [`with_groups`](Quorum::with_groups).
    ///
    /// # Errors
    /// If a group has anything but home replicas on distinct hosts.
    pub fn try_with_groups(self, groups: Groups<Id>) -> Result<Self, QuorumError<Id>> {
        for (_, group) in &groups.0 {
            group.iter().try_for_each(|id| self.check_home(*id))?;
            check_distinct(group, self.hosts)?;
        }
        Ok(self.with_groups(groups))
    }

    /// A request was sent to `contact`.
    ///
    /// # Errors
    /// If its slot is not that of a home replica.
    pub fn try_asked(&mut self, contact: Contact<Id>) -> Result<(), QuorumError<Id>> {
        self.check_home(contact.slot).map(|()| self.asked(contact))
    }

    /// `contact` has filled its slot.
    ///
    /// # Errors
    /// If its slot is not that of a home replica.
    pub fn try_answered(&mut self, contact: Contact<Id>) -> Result<(), QuorumError<Id>> {
        self.check_home(contact.slot).map(|()| self.answered(contact))
    }

    fn check_home(&self, id: Id) -> Result<(), QuorumError<Id>> {
        if self.homes.contains(&id) { Ok(()) } else { Err(QuorumError::NotAHome(id)) }
    }
}

fn check_distinct<Id: Copy + Ord>(homes: &[Id], hosts: &Hosts<Id>) -> Result<(), QuorumError<Id>> {
    if homes.len() > usize::from(u8::MAX) {
        return Err(QuorumError::TooManyHomes);
    }
    for (at, &home) in homes.iter().enumerate() {
        match hosts.home_beside(home, &homes[..at]) {
            Some(other) if other == home => return Err(QuorumError::Repeated(home)),
            Some(other) => return Err(QuorumError::SharedHost(other, home)),
            None => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{QuorumError::*, *};
    use crate::Verdict;

    const ONE: Need = Need { replicas: 1, durable: 1, homes: 0 };

    #[test]
    fn homes_need_distinct_hosts() {
        let hosts = Hosts::new([(300, "a"), (301, "b"), (302, "a")]);
        let error = |homes: &[u16]| Quorum::try_new(ONE, homes, &hosts).err();
        assert_eq!(error(&[300, 301, 302]), Some(SharedHost(300, 302)));
        assert_eq!(error(&[1, 2, 1]), Some(Repeated(1)));
        assert_eq!(error(&Vec::from_iter(0..255)), None);
        assert_eq!(error(&Vec::from_iter(0..256)), Some(TooManyHomes));
    }

    #[test]
    fn slots_and_groups_name_only_homes() {
        let hosts = Hosts::default();
        let mut quorum = Quorum::try_new(ONE, &[1, 2], &hosts).unwrap();
        for node in [1, 8, 9] {
            let contact = Contact { node, slot: 9, durable: true };
            assert_eq!(quorum.try_asked(contact), Err(NotAHome(9)));
            assert_eq!(quorum.try_answered(contact), Err(NotAHome(9)));
        }
        assert_eq!(quorum.verdict(), Verdict::Missed);
        let with = |group| quorum.clone().try_with_groups(Groups::default().majority_of(group));
        assert_eq!(with(&[1, 9]).err(), Some(NotAHome(9)));
        assert_eq!(with(&[1, 1]).err(), Some(Repeated(1)));
        assert_eq!(with(&[1, 2]).unwrap().need().homes, 2);
    }
}
