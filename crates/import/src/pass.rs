//! One pass over a source: a thread reads it, and several entries are processed at a time.

use std::collections::BTreeSet;
use std::future::Future;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::{panic, pin, thread};

use dynkv_admin::address::Address;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use super::{Entry, Item, ItemError};

/// The outcome of one item.
#[derive(Debug)]
pub(crate) struct Processed<T> {
    pub(crate) place: String,
    pub(crate) read_bytes: u64,
    /// `None` if the item is not an entry.
    pub(crate) address: Option<Address>,
    pub(crate) value_bytes: u64,
    pub(crate) result: Result<T, ItemError>,
}

/// How a pass ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// All items were processed.
    Finished,
    /// Too many entries have failed.
    Aborted,
    /// The user has stopped the pass.
    Interrupted,
}

/// How much is processed at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) entries: usize,
    /// Bytes of values. A larger entry is processed alone.
    pub(crate) bytes: u64,
}

/// Calls `act` for every entry, within `limits`, and `report` with each outcome. Entries of one key
/// are processed one after the other, in their order. A pass that ends early still finishes the
/// entries that it has begun.
///
/// Keeps about twice as many entries and bytes in memory as `limits` allows at a time.
pub(crate) async fn run<T, F>(
    items: Box<dyn Iterator<Item = Item> + Send>,
    limits: Limits,
    act: impl Fn(Entry) -> F,
    mut report: impl FnMut(Processed<T>) -> ControlFlow<()>,
    interrupt: impl Future<Output = ()>,
) -> End
where
    F: Future<Output = T>,
{
    let (sender, mut receiver) = mpsc::channel(limits.entries);
    let queued_bytes_max = limits.bytes.min(u64::from(u32::MAX >> 3));
    let queued_bytes = Arc::new(Semaphore::new(queued_bytes_max as usize));
    let (room, runtime) = (queued_bytes.clone(), Handle::current());
    // On a thread of its own: reading files blocks, and this thread serves the connections.
    let reader = thread::spawn(move || {
        for item in items {
            let bytes = item.entry.as_ref().map_or(0, Entry::value_bytes).min(queued_bytes_max);
            let permit = runtime.block_on(room.clone().acquire_many_owned(bytes as u32));
            if permit.is_err() || sender.blocking_send((item, permit)).is_err() {
                break;
            }
        }
    });
    let mut interrupt = pin::pin!(interrupt);
    let mut tasks = FuturesUnordered::new();
    let mut busy_keys: BTreeSet<Address> = BTreeSet::new();
    let mut busy_bytes = 0;
    // The next entry, while its key is busy or the limit on bytes is reached.
    let mut waiting: Option<(Processed<()>, Entry)> = None;
    let mut end = None;
    loop {
        let fits = |bytes| busy_keys.is_empty() || busy_bytes + bytes <= limits.bytes;
        if let Some((about, entry)) = waiting.take_if(|(about, entry)| {
            !busy_keys.contains(&entry.address) && fits(about.value_bytes)
        }) {
            busy_keys.insert(entry.address.clone());
            busy_bytes += about.value_bytes;
            let action = act(entry);
            tasks.push(async move { (about, action.await) });
        }
        let may_read = end.is_none() && waiting.is_none() && tasks.len() < limits.entries;
        if !may_read && tasks.is_empty() {
            break;
        }
        let flow = tokio::select! {
            () = &mut interrupt, if end.is_none() => {
                end = Some(End::Interrupted);
                ControlFlow::Continue(())
            }
            Some((about, result)) = tasks.next(), if !tasks.is_empty() => {
                let Processed { place, read_bytes, address, value_bytes, .. } = about;
                address.as_ref().map(|address| busy_keys.remove(address));
                busy_bytes -= value_bytes;
                report(Processed { place, read_bytes, address, value_bytes, result: Ok(result) })
            }
            item = receiver.recv(), if may_read => match item.map(|(item, _permit)| item) {
                None => {
                    end = Some(End::Finished);
                    ControlFlow::Continue(())
                }
                Some(Item { place, read_bytes, entry: Ok(entry) }) => {
                    let (address, value_bytes) = (Some(entry.address.clone()), entry.value_bytes());
                    let about = Processed { place, read_bytes, address, value_bytes, result: Ok(()) };
                    waiting = Some((about, entry));
                    ControlFlow::Continue(())
                }
                Some(Item { place, read_bytes, entry: Err(error) }) => {
                    report(Processed { place, read_bytes, address: None, value_bytes: 0, result: Err(error) })
                }
            },
        };
        if flow.is_break() {
            end = Some(End::Aborted);
        }
        if matches!(end, Some(End::Aborted | End::Interrupted)) {
            waiting = None;
        }
    }
    drop(receiver);
    queued_bytes.close();
    if let Err(panicked) = reader.join() {
        panic::resume_unwind(panicked);
    }
    end.unwrap_or(End::Finished)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::future::{pending, ready};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Mutex};

    use tokio::task::yield_now;

    use super::*;
    use crate::Version;

    fn entry(key: Vec<u8>, value: Vec<u8>) -> Entry {
        let address = Address { bucket: "b".into(), key };
        Entry {
            address,
            versions: vec![Version { value, ..Version::default() }],
            concurrent_delete: false,
            has_life: false,
            own_lifetime_ms: None,
        }
    }

    fn item(key: &str, value: u32) -> Item {
        let entry = entry(key.into(), value.to_string().into_bytes());
        Item { place: format!("{key}:{value}"), read_bytes: 0, entry: Ok(entry) }
    }

    fn at_most(entries: usize) -> Limits {
        Limits { entries, bytes: u64::MAX }
    }

    fn items(count: u32) -> Box<dyn Iterator<Item = Item> + Send> {
        Box::new((0..count).map(|n| item(&format!("k{}", n % 7), n)))
    }

    #[tokio::test]
    async fn entries_of_one_key_stay_in_order() {
        let running = Arc::new(AtomicUsize::new(0));
        let seen: Arc<Mutex<BTreeMap<Vec<u8>, Vec<u32>>>> = Arc::default();
        let most = Arc::new(AtomicUsize::new(0));
        let act = |entry: Entry| {
            let (running, seen, most) = (running.clone(), seen.clone(), most.clone());
            async move {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                // Later values take less time: without the order by key they would overtake.
                let value: u32 = str::from_utf8(&entry.versions[0].value).unwrap().parse().unwrap();
                for _ in value..70 {
                    yield_now().await;
                }
                seen.lock().unwrap().entry(entry.address.key).or_default().push(value);
                running.fetch_sub(1, Ordering::SeqCst);
            }
        };
        let mut reported = 0;
        let end = run(
            items(70),
            at_most(5),
            act,
            |_: Processed<()>| {
                reported += 1;
                ControlFlow::Continue(())
            },
            pending(),
        )
        .await;
        assert_eq!((end, reported), (End::Finished, 70));
        assert!(most.load(Ordering::SeqCst) <= 5);
        let seen = seen.lock().unwrap();
        assert_eq!(seen.len(), 7);
        assert!(seen.values().all(|values| values.is_sorted() && values.len() == 10), "{seen:?}");
    }

    #[tokio::test]
    async fn bytes_in_flight_are_limited() {
        let in_flight = Arc::new(AtomicUsize::new(0));
        let most = Arc::new(AtomicUsize::new(0));
        let act = |entry: Entry| {
            let (in_flight, most) = (in_flight.clone(), most.clone());
            async move {
                let bytes = entry.value_bytes() as usize;
                most.fetch_max(
                    in_flight.fetch_add(bytes, Ordering::SeqCst) + bytes,
                    Ordering::SeqCst,
                );
                yield_now().await;
                in_flight.fetch_sub(bytes, Ordering::SeqCst);
            }
        };
        let sizes = [3, 3, 3, 20, 0, 3, 9, 3];
        let items = sizes.into_iter().enumerate().map(|(n, size)| {
            let entry = entry(vec![n as u8], vec![0; size]);
            Item { place: String::new(), read_bytes: 0, entry: Ok(entry) }
        });
        let mut reported = 0;
        let report = |_: Processed<()>| {
            reported += 1;
            ControlFlow::Continue(())
        };
        let limits = Limits { entries: 4, bytes: 10 };
        let end = run(Box::new(items), limits, act, report, pending()).await;
        // The entry of 20 bytes is over the limit, and goes alone.
        assert_eq!((end, reported, most.load(Ordering::SeqCst)), (End::Finished, 8, 20));
    }

    #[tokio::test]
    async fn large_entries_are_not_read_far_ahead() {
        let read = Arc::new(AtomicUsize::new(0));
        let counted = read.clone();
        let items = (0..100).map(move |n| {
            counted.fetch_add(1, Ordering::SeqCst);
            Item { place: String::new(), read_bytes: 0, entry: Ok(entry(vec![n], vec![0; 10])) }
        });
        let act = |_| tokio::time::sleep(std::time::Duration::from_millis(100));
        let limits = Limits { entries: 64, bytes: 10 };
        run(Box::new(items), limits, act, |_| ControlFlow::Break(()), pending()).await;
        // One is written, one waits for it, one is in the queue, and one waits for the queue.
        assert!(read.load(Ordering::SeqCst) <= 4, "{read:?}");
    }

    #[tokio::test]
    async fn invalid_items_are_reported() {
        let bad = Item { place: "line 1".into(), read_bytes: 3, entry: Err(ItemError::EmptyKey) };
        let mut results = Vec::new();
        let report = |processed: Processed<u8>| {
            results.push(processed.result);
            ControlFlow::Continue(())
        };
        let end = run(
            Box::new([bad, item("k", 1)].into_iter()),
            at_most(1),
            |_| ready(7),
            report,
            pending(),
        )
        .await;
        assert_eq!(end, End::Finished);
        assert_eq!(results, [Err(ItemError::EmptyKey), Ok(7)]);
    }

    #[tokio::test]
    async fn begun_entries_are_finished_after_an_abort() {
        let started = Arc::new(AtomicUsize::new(0));
        let act = |_| {
            started.fetch_add(1, Ordering::SeqCst);
            yield_now()
        };
        let mut reported = 0;
        let end = run(
            items(u32::MAX),
            at_most(3),
            act,
            |_: Processed<()>| {
                reported += 1;
                ControlFlow::Break(())
            },
            pending(),
        )
        .await;
        assert_eq!(end, End::Aborted);
        assert_eq!(reported, started.load(Ordering::SeqCst), "a begun entry was dropped");
        assert!(reported <= 3);

        let end = run(
            items(u32::MAX),
            at_most(3),
            |_| yield_now(),
            |_: Processed<()>| ControlFlow::Continue(()),
            ready(()),
        )
        .await;
        assert_eq!(end, End::Interrupted);
    }
}
