//! The commands that read a whole bucket: `SCAN`, `KEYS` and `DBSIZE`.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dynkv_admin::usage::{self, Accuracy};
use dynkv_client::List;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::command::{Keyed, Scan};
use crate::glob;
use crate::keyspace::Keyspace;
use crate::operation::{Operation, Read};
use crate::reply::{Reply, TRY_AGAIN, WORD_BYTES, beyond_limit, bulk};
use crate::store::time_left;

/// The bounds for the `COUNT` of `SCAN`. Each page asks all nodes, so small ones are wasteful.
const PAGE_KEYS_MIN: i64 = 100;
pub(crate) const PAGE_KEYS_MAX: i64 = 1000;

/// After this time, a page ends with the keys that it has, which may be none behind deleted keys.
const PAGE_TIME: Duration = Duration::from_millis(250);

/// The memory for cursors. Beyond it, the oldest ones are forgotten.
const CURSOR_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Clients treat a cursor as a number, so it cannot contain the last key. This table has that key.
#[derive(Debug, Default)]
pub(crate) struct Cursors {
    places: HashMap<u64, (String, Bytes)>,
    oldest_first: VecDeque<u64>,
    bytes: usize,
}

impl Cursors {
    fn add(&mut self, bucket: &str, last: &[u8]) -> u64 {
        // JavaScript has no greater exact numbers.
        let cursor = rand::random_range(1..1 << 53);
        self.places.insert(cursor, (bucket.into(), Bytes::copy_from_slice(last)));
        self.oldest_first.push_back(cursor);
        self.bytes += WORD_BYTES + last.len();
        while self.bytes > CURSOR_BYTES_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.bytes -= self.places.remove(&oldest).map_or(0, |(_, key)| WORD_BYTES + key.len());
        }
        cursor
    }

    fn last_key(&self, cursor: u64, bucket: &str) -> Result<Bytes, Reply> {
        let place = self.places.get(&cursor).filter(|(of, _)| of == bucket);
        let text = "invalid cursor: it is too old, or from another gateway. Begin again with 0";
        place.map(|(_, key)| key.clone()).ok_or_else(|| beyond_limit(text))
    }
}

/// The matching keys of a page, and the key after which the next page begins.
type Page = (Vec<Bytes>, Option<Bytes>);

impl Keyspace<'_> {
    pub(crate) async fn page(
        &self,
        pattern: &[u8],
        after: Option<Bytes>,
        count: i64,
    ) -> Result<Page, Reply> {
        let left = time_left(self.allowance.deadline)?;
        let count = count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX) as usize;
        let list = self.guest.client().list(self.bucket).ordered().prefix(glob::prefix(pattern));
        let mut list = after.into_iter().fold(list.page_keys(count as u32), List::after);
        let incomplete =
            || Reply::Error(TRY_AGAIN, "too few replicas list their keys: see `dyn status`".into());
        let (mut keys, mut last) = (Vec::new(), None);
        let until = Instant::now() + PAGE_TIME;
        let fill = async {
            loop {
                let page = list.next().await.transpose()?.filter(|page| page.complete);
                let page = page.ok_or_else(incomplete)?;
                keys.extend(page.keys);
                last = page.through;
                if last.is_none() || keys.len() >= count || Instant::now() >= until {
                    return Ok(());
                }
            }
        };
        let filled = timeout(left, fill).await.unwrap_or_else(|_| Err(incomplete()));
        // The next call continues after the complete pages, and meets the error if it lasts.
        if last.is_none() {
            filled?;
        }
        Ok((glob::Matcher::default().matching(pattern, keys)?, last))
    }

    fn held(&self, keys: Vec<Bytes>) -> Result<Vec<Reply>, Reply> {
        let keys = Vec::from_iter(keys.into_iter().map(bulk));
        self.hold(keys.iter().map(Reply::weight).sum()).map(|()| keys)
    }

    pub(crate) async fn scan(&self, cursors: &Mutex<Cursors>, scan: Scan) -> Result<Reply, Reply> {
        let after = (scan.cursor != 0).then(|| cursors.lock().last_key(scan.cursor, self.bucket));
        let (mut keys, last) = self.page(&scan.pattern, after.transpose()?, scan.count).await?;
        if let Some(wanted) = scan.kind {
            let asked = keys.iter().map(|key| Keyed::one(key, Operation::Read(Read::Type)));
            let kinds = self.run(asked.collect()).await;
            for (key, kind) in std::mem::take(&mut keys).into_iter().zip(kinds) {
                let Reply::Status(kind) = kind else { return Err(kind) };
                keys.extend(wanted.eq_ignore_ascii_case(kind.as_bytes()).then_some(key));
            }
        }
        let cursor = last.map_or(0, |last| cursors.lock().add(self.bucket, &last));
        Ok(Reply::Array(vec![bulk(cursor.to_string()), Reply::Array(self.held(keys)?)]))
    }

    pub(crate) async fn keys(&self, pattern: &[u8]) -> Result<Reply, Reply> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let (keys, last) = self.page(pattern, after, PAGE_KEYS_MAX).await?;
            all.extend(self.held(keys)?);
            after = last;
            if after.is_none() {
                return Ok(Reply::Array(all));
            }
            time_left(self.allowance.deadline)
                .map_err(|_| beyond_limit("KEYS takes too long: use SCAN"))?;
        }
    }

    /// The number of keys, as `dyn bucket list` shows it.
    pub(crate) async fn size(&self) -> Result<Reply, Reply> {
        let buckets = [self.bucket.to_owned()];
        let asked = usage::report(self.guest.client(), &buckets);
        let usage = timeout(time_left(self.allowance.deadline)?, asked).await.ok().transpose()?;
        let size = usage.and_then(|usage| usage.of(self.bucket));
        let size = size.filter(|size| size.accuracy != Accuracy::AtLeast);
        let text = "too few replicas count their keys: see `dyn bucket list`";
        let size = size.ok_or_else(|| Reply::Error(TRY_AGAIN, text.into()))?;
        Ok(Reply::Integer(size.keys.try_into().unwrap_or(i64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_bounded_and_bound_to_their_bucket() {
        let mut cursors = Cursors::default();
        let all = Vec::from_iter((0..5000).map(|_| cursors.add("b", &[7; 1000])));
        assert!(cursors.places.len() < 4000 && cursors.last_key(all[0], "b").is_err());
        assert_eq!(cursors.last_key(all[4999], "b"), Ok(vec![7; 1000].into()));
        assert!(cursors.last_key(all[4999], "other").is_err());
    }
}
