//! Decides what time it is in the cluster, and when this node does not know.
//!
//! Invariant: each machine has one vote, however many nodes it runs and however they are reached.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use dynkv_replica::{
    env::{CLOCK_ERROR_MS_MAX, ClusterTime, Env},
    notify::ChangeListener,
};
use dynkv_ring::NodeId;
use parking_lot::Mutex;

use crate::cluster::Cluster;

/// The clocks of the other machines, as last heard.
pub(crate) struct Clocks {
    /// Samples age with its uptime, so that they outlast a suspend and a jump of the wall clock.
    env: Arc<Env>,
    samples: Mutex<Samples>,
    /// Valid until the members or their addresses change.
    machines: Mutex<Option<(ChangeListener, Arc<Machines>)>>,
}

/// Bounds of what the other clocks showed at an uptime of zero, in milliseconds since 1970.
#[derive(Debug, Default)]
struct Samples {
    of_machine: BTreeMap<Machine, (u64, u64)>,
    /// All lower bounds and all upper bounds, sorted.
    earliest: Vec<u64>,
    latest: Vec<u64>,
    /// Whether all members ran on this machine at the latest sample.
    is_only_machine: bool,
    /// The number of other machines with members at the latest sample, heard or not.
    others: usize,
}

/// What the nodes with one clock have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Machine {
    /// The member's `host`, or its address without the port.
    Host(String),
    /// The node has a machine of its own.
    Node(NodeId),
}

/// The machine of each member.
#[derive(Debug)]
pub(crate) struct Machines {
    is_member: bool,
    /// The machines with members, without that of this node.
    others: BTreeSet<Machine>,
    of_member: BTreeMap<NodeId, Machine>,
}

impl Machines {
    fn of(cluster: &Cluster) -> Machines {
        let view = cluster.view();
        let members = view.membership.members().map(|state| {
            let address = cluster.addresses.get(&state.member.id).map(|info| info.address);
            (state.member.id, state.member.host.as_str(), address.unwrap_or_default())
        });
        Machines::new(cluster.me.id, &members.collect::<Vec<_>>())
    }

    /// Takes the id, the host and the address of each member.
    fn new(me: NodeId, members: &[(NodeId, &str, String)]) -> Machines {
        let named = members.iter().filter(|(_, host, _)| !host.is_empty());
        let host_at: BTreeMap<&str, &str> =
            named.filter_map(|(_, host, address)| Some((shared_part(address)?, *host))).collect();
        let of_member = members.iter().map(|(id, host, address)| {
            let by_address = || shared_part(address).map(|at| *host_at.get(at).unwrap_or(&at));
            let host = Some(*host).filter(|host| !host.is_empty()).or_else(by_address);
            (*id, host.map_or(Machine::Node(*id), |host| Machine::Host(host.into())))
        });
        let of_member: BTreeMap<NodeId, Machine> = of_member.collect();
        let own = of_member.get(&me);
        let is_other = |machine: &&Machine| Some(*machine) != own;
        let others = of_member.values().filter(is_other).cloned().collect();
        Machines { is_member: own.is_some(), others, of_member }
    }
}

/// An address without its port. `None` for the usual loopback addresses, at which a trial cluster
/// stands for several machines.
fn shared_part(address: &str) -> Option<&str> {
    let (host, _) = address.rsplit_once(':')?;
    (!matches!(host, "127.0.0.1" | "[::1]" | "localhost")).then_some(host)
}

impl Clocks {
    pub(crate) fn new(env: Arc<Env>) -> Clocks {
        Clocks { env, samples: Mutex::default(), machines: Mutex::default() }
    }

    /// The present machines of the members.
    pub(crate) fn machines(&self, cluster: &Cluster) -> Arc<Machines> {
        let mut known = self.machines.lock();
        known.take_if(|(changes, _)| changes.has_changed());
        let find = || (cluster.subscribe(), Arc::new(Machines::of(cluster)));
        known.get_or_insert_with(find).1.clone()
    }

    /// Notes that the clock of `node` showed `their_ms` between the uptime `asked_ms` and now.
    /// Keeps only the clocks of other machines with members: a seed can lead to this very node.
    pub(crate) fn sample(&self, node: NodeId, their_ms: u64, asked_ms: u64, machines: &Machines) {
        let at_start = |uptime_ms: u64| their_ms.saturating_sub(uptime_ms);
        let others = &machines.others;
        let samples = &mut *self.samples.lock();
        if let Some(machine) = machines.of_member.get(&node) {
            samples
                .of_machine
                .insert(machine.clone(), (at_start(self.env.uptime_ms()), at_start(asked_ms)));
        }
        // Both are sorted, so one pass suffices.
        let mut rest = others.iter().peekable();
        samples.of_machine.retain(|machine, _| {
            while rest.next_if(|other| *other < machine).is_some() {}
            rest.next_if_eq(&machine).is_some()
        });
        (samples.earliest, samples.latest) = samples.of_machine.values().copied().unzip();
        samples.earliest.sort_unstable();
        samples.latest.sort_unstable();
        samples.is_only_machine = machines.is_member && others.is_empty();
        samples.others = others.len();
    }

    /// The medians of this machine's clock and the others. `None` if there are others, and none of
    /// them was heard.
    pub(crate) fn now(&self, own_ms: u64) -> Option<ClusterTime> {
        let passed_ms = self.env.uptime_ms();
        // The element at `rank` if the own clock were sorted in.
        let ranked = |sorted: &[u64], rank: usize| {
            let at = |index: usize| Some(sorted.get(index)?.saturating_add(passed_ms));
            let below = rank.checked_sub(1).and_then(at);
            own_ms.max(below.unwrap_or(0)).min(at(rank).unwrap_or(u64::MAX))
        };
        let samples = self.samples.lock();
        let others = samples.earliest.len();
        (others > 0 || samples.is_only_machine).then(|| ClusterTime {
            earliest_ms: ranked(&samples.earliest, others / 2),
            latest_ms: ranked(&samples.latest, others.div_ceil(2)),
        })
    }

    /// The latest time that more than half of all machines have reached. Unlike the median, it
    /// counts the machines that were not heard. `None` if these are half or more.
    pub(crate) fn passed_for_majority_ms(&self, own_ms: u64) -> Option<u64> {
        let passed_ms = self.env.uptime_ms();
        let samples = self.samples.lock();
        if samples.earliest.is_empty() {
            return samples.is_only_machine.then_some(own_ms);
        }
        let others = samples.earliest.iter().map(|ms| ms.saturating_add(passed_ms));
        let mut clocks: Vec<u64> = others.chain([own_ms]).collect();
        clocks.sort_unstable();
        clocks.into_iter().nth_back(samples.others.div_ceil(2))
    }

    /// Acts as if the monotonic clock had stood still for this long since the latest samples.
    pub(crate) fn lose_time(&self, lost_ms: u64) {
        let Samples { of_machine, earliest, latest, .. } = &mut *self.samples.lock();
        let bounds = of_machine.values_mut().flat_map(|(earliest, latest)| [earliest, latest]);
        bounds.chain(earliest).chain(latest).for_each(|ms| *ms = ms.saturating_sub(lost_ms));
    }

    /// By how many milliseconds this clock is ahead of those of most other machines (negative:
    /// behind), if it differs from them by more than [`CLOCK_ERROR_MS_MAX`].
    pub(crate) fn error_ms(&self, own_ms: u64) -> Option<i64> {
        let own_ms = own_ms.saturating_sub(self.env.uptime_ms());
        let samples = self.samples.lock();
        let others = samples.earliest.len();
        // More than half of the others are at most, and at least, this far.
        let at_most = *samples.latest.get(others / 2)?;
        let at_least = samples.earliest[(others - 1) / 2];
        // Both are below 2^48 unless a clock is absurd, and then the difference is, too.
        let nearest_ms = own_ms.min(at_most).max(at_least);
        let error_ms = own_ms.cast_signed().saturating_sub(nearest_ms.cast_signed());
        (error_ms.unsigned_abs() > CLOCK_ERROR_MS_MAX).then_some(error_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const NOW: u64 = 10_000_000_000;

    fn id(number: usize) -> NodeId {
        format!("n{number}").parse().expect("a good id")
    }

    /// Members with a host and an address. The first one is this node.
    fn machines(members: &[(&'static str, &str)]) -> Machines {
        let members = members.iter().enumerate();
        let members = members.map(|(number, (host, at))| (id(number), *host, (*at).to_owned()));
        Machines::new(id(0), &members.collect::<Vec<_>>())
    }

    fn unheard() -> Clocks {
        Clocks::new(Arc::new(Env::new(|| NOW, || 0)))
    }

    /// The clocks of a node that has heard these other machines.
    fn heard(others_ms: &[u64]) -> Clocks {
        let (clocks, machines) = (unheard(), machines(&[("", ""); 5]));
        for (number, their_ms) in others_ms.iter().enumerate() {
            clocks.sample(id(number + 1), *their_ms, clocks.env.uptime_ms(), &machines);
        }
        clocks
    }

    #[tokio::test(start_paused = true)]
    async fn one_wrong_clock_is_never_early() {
        let now = |own_ms: u64, others_ms: &[u64]| {
            heard(others_ms).now(own_ms).map(|now| (now.earliest_ms, now.latest_ms))
        };
        assert_eq!(now(NOW, &[]), None);
        for wrong in [0, u64::MAX] {
            let wide = Some((NOW.min(wrong), NOW.max(wrong)));
            assert_eq!((now(wrong, &[NOW]), now(NOW, &[wrong])), (wide, wide));
            for others in [&[NOW, NOW][..], &[NOW, NOW, NOW]] {
                assert_eq!(now(wrong, others), Some((NOW, NOW)));
                assert_eq!(now(NOW, &[&others[1..], &[wrong]].concat()), Some((NOW, NOW)));
            }
        }
        // A slow answer widens the bounds, and samples age with the monotonic clock.
        let clocks = unheard();
        tokio::time::advance(std::time::Duration::from_secs(2)).await;
        for node in [1, 2] {
            clocks.sample(id(node), NOW, 0, &machines(&[("", ""); 3]));
        }
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        let expected = ClusterTime { earliest_ms: NOW + 1000, latest_ms: NOW + 3000 };
        assert_eq!(clocks.now(0), Some(expected));
    }

    #[test]
    fn samples_age_during_a_suspend() {
        const SLEEP_MS: u64 = 8 * 3_600_000;
        let uptime_ms = Arc::new(AtomicU64::new(5));
        let clock = uptime_ms.clone();
        let env = Env::new(|| NOW, || 0).with_uptime(move || clock.load(Ordering::Relaxed));
        let clocks = Clocks::new(Arc::new(env));
        for node in [1, 2] {
            clocks.sample(id(node), NOW, 5, &machines(&[("", ""); 3]));
        }
        uptime_ms.fetch_add(SLEEP_MS, Ordering::Relaxed);
        let now_ms = NOW + SLEEP_MS;
        assert_eq!(
            clocks.now(now_ms),
            Some(ClusterTime { earliest_ms: now_ms, latest_ms: now_ms })
        );
    }

    #[tokio::test(start_paused = true)]
    async fn majority_counts_the_silent_machines() {
        let passed = |others_ms: &[u64]| heard(others_ms).passed_for_majority_ms(u64::MAX);
        assert_eq!([passed(&[]), passed(&[u64::MAX])], [None, None]);
        assert_eq!(passed(&[u64::MAX, NOW]), Some(NOW));
        assert_eq!(passed(&[0, NOW, NOW + 1, 0]), Some(NOW));
    }

    #[tokio::test(start_paused = true)]
    async fn each_machine_has_one_vote() {
        // The votes of other machines after all members, this node included, were heard.
        let votes = |members: &[(&'static str, &str)]| {
            let clocks = unheard();
            for number in 0..members.len() {
                clocks.sample(id(number), NOW, clocks.env.uptime_ms(), &machines(members));
            }
            assert!(clocks.now(NOW).is_some());
            clocks.samples.lock().earliest.len()
        };
        assert_eq!(votes(&[("", "a:1"), ("", "a:2"), ("", "b:1"), ("", "b:2")]), 1);
        assert_eq!(votes(&[("x", "a:1"), ("x", "b:1"), ("", "b:2")]), 0);
        assert_eq!(votes(&[("x", "a:1"), ("y", "a:2")]), 1);
        assert_eq!(votes(&[("", "127.0.0.1:1"), ("", "127.0.0.1:2"), ("", "")]), 2);
        let clocks = unheard();
        for own in [0, 1] {
            let machines = machines(&[("", "a:1"), ("", "a:2"), ("", "b:1")]);
            clocks.sample(id(own), NOW, clocks.env.uptime_ms(), &machines);
        }
        assert_eq!(clocks.now(NOW), None);
    }

    #[tokio::test(start_paused = true)]
    async fn clock_is_wrong_if_it_differs_from_most_others() {
        let check = |others_min: &[i64], expected_min: Option<i64>| {
            let others = others_min.iter().map(|min| NOW.saturating_add_signed(min * 60_000));
            let error = heard(&others.collect::<Vec<_>>()).error_ms(NOW);
            assert_eq!(error.map(|error_ms| error_ms / 60_000), expected_min, "{others_min:?}");
        };
        check(&[], None);
        check(&[0, 0], None);
        check(&[60], Some(-60));
        check(&[-60], Some(60));
        check(&[60, 0], None);
        check(&[60, 50], Some(-50));
        check(&[60, -60], None);
        check(&[60, 60, 0], Some(-60));
        check(&[60, 0, 0], None);
    }
}
