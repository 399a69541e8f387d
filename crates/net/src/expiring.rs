//! Remembers the credentials of clients that are in use and end soon.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use dynkv_proto::ExpiringCredential;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::credential::Credential;
use crate::name::PeerName;

/// A credential ends soon if it has less time left.
const SOON: Duration = Duration::from_secs(14 * 24 * 60 * 60);

/// How long a credential counts as in use after it was last seen.
const IN_USE: Duration = Duration::from_secs(60 * 60);

/// The same after its holder has used a later one, and after the report of a gateway. An open
/// connection is seen every 10 s, and gateways report as often.
const BRIEFLY: Duration = Duration::from_secs(30);

/// Limit for the remembered credentials. Those that end first are kept.
const CREDENTIALS_MAX: usize = 100;

/// The credentials of clients that were used in the last hour, and end within 14 days.
#[derive(Debug, Default)]
pub struct ExpiringList(Mutex<Uses>);

/// Each credential with the end of its use, by the name of its holder.
type Uses = BTreeMap<String, Vec<(ExpiringCredential, Instant)>>;

impl ExpiringList {
    /// Notes the use of a credential that has this much time `left`.
    pub(crate) fn note(&self, credential: &Credential, left: Duration) {
        let PeerName::Client { name, .. } = &**credential.name() else { return };
        let expiry_s =
            credential.not_after().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let (mut uses, mut is_known) = (self.0.lock(), false);
        let of_holder = uses.get_mut(name).into_iter().flatten();
        for (known, until) in of_holder.filter(|(it, _)| it.is_token == credential.is_token()) {
            if known.expiry_s == expiry_s {
                (*until, is_known) = (Instant::now() + IN_USE, true);
            } else if known.expiry_s < expiry_s {
                *until = (Instant::now() + BRIEFLY).min(*until);
            }
        }
        if !is_known && left < SOON {
            let mut new = ExpiringCredential::default();
            (new.name, new.is_token) = (credential.name().to_string(), credential.is_token());
            (new.issued_s, new.expiry_s) = (credential.issued_s, expiry_s);
            insert(&mut uses, name.clone(), new, IN_USE);
        }
    }

    /// Adds the credentials that a gateway reports, for 30 s.
    pub fn add(&self, reported: Vec<ExpiringCredential>) {
        for credential in reported.into_iter().take(CREDENTIALS_MAX) {
            if let Ok(PeerName::Client { name, .. }) = credential.name.parse() {
                insert(&mut self.0.lock(), name, credential, BRIEFLY);
            }
        }
    }

    /// Up to 100 credentials, the earliest end first.
    pub fn all(&self) -> Vec<ExpiringCredential> {
        let (uses, now) = (self.0.lock(), Instant::now());
        let used = uses.values().flatten().filter(|(_, until)| *until > now);
        let mut used = Vec::from_iter(used.map(|(credential, _)| credential.clone()));
        used.sort();
        used
    }
}

fn insert(uses: &mut Uses, holder: String, new: ExpiringCredential, time: Duration) {
    let (of_holder, now) = (uses.entry(holder).or_default(), Instant::now());
    match of_holder.iter_mut().find(|(known, _)| *known == new) {
        Some((_, until)) => *until = (now + time).max(*until),
        None => of_holder.push((new, now + time)),
    }
    let used = uses.values().flatten().filter(|(_, until)| *until > now).map(|(it, _)| it);
    let surplus = used.clone().nth(CREDENTIALS_MAX).and(used.max()).cloned();
    uses.retain(|_, of_holder| {
        of_holder.retain(|(it, until)| *until > now && Some(it) != surplus.as_ref());
        !of_holder.is_empty()
    });
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::RevocationList;
    use crate::certs::{CertificateAuthority, Validity};
    use crate::name::Role;

    #[tokio::test(start_paused = true)]
    async fn credential_is_listed_while_it_is_in_use() {
        let (ca, list) = (CertificateAuthority::create("c").unwrap(), RevocationList::default());
        let token = |name: &str, days| {
            let name = PeerName::client("c", name, Role::Writer).unwrap();
            Credential::read_all(&ca.token(&name, Validity::days(days)).unwrap()).unwrap().remove(0)
        };
        let (old, new, other) = (token("a", 1), token("a", 30), token("b", 2));
        for (used, pause, listed) in [
            (vec![&old, &other, &new], BRIEFLY / 2, 2),
            (vec![&old, &new], BRIEFLY / 2, 2),
            (vec![&new], BRIEFLY, 1),
            (vec![&new], IN_USE, 0),
        ] {
            used.iter().for_each(|it| list.check(it).unwrap());
            advance(pause).await;
            assert_eq!(list.expiring().all().len(), listed);
        }
        (0..CREDENTIALS_MAX).for_each(|it| list.check(&token(&format!("c{it}"), 9)).unwrap());
        list.check(&old).unwrap();
        let all = list.expiring().all();
        assert_eq!((all.len(), &all[0].name), (CREDENTIALS_MAX, &old.name().to_string()));
    }
}
