//! The cost of a lookup (MD5, homes, preference list) and of a change (fold, difference).
#![allow(missing_docs)]

use std::hint::black_box;

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use dynkv_ring::{
    Change, Entry, Founding, FoundingId, History, Member, Membership, PartitionCount, PartitionId,
    Position, Ring,
};

const PARTITIONS: u32 = 4096;

fn member(number: usize) -> Member {
    let id = format!("node-{number}").parse().expect("a valid id");
    Member::new(id)
        .with_zone(format!("zone-{}", number % 5))
        .with_host(format!("host-{}", number / 2))
}

fn history(joins: usize) -> History {
    let partitions = PartitionCount::new(PARTITIONS).expect("a power of two");
    let members = (0..3).map(member).collect();
    let founding = Founding {
        id: FoundingId::new(7),
        cluster: "bench".to_owned(),
        partitions,
        replicas: 3,
        members,
    };
    let mut history = History::new();
    let mut insert = |time, change| {
        let entry = Entry::new(time, member(0).id, change).expect("a valid change");
        history.insert(entry).expect("room");
    };
    insert(1, Change::Create(founding));
    for number in 3..joins + 3 {
        insert(number as u64, Change::Join(member(number)));
    }
    history
}

fn lookup(c: &mut Criterion) {
    c.bench_function("md5 of a 16-byte key", |b| {
        b.iter(|| Position::of(black_box("carts"), black_box(b"0123456789abcdef")));
    });

    let membership = Membership::fold(&history(997));
    let ring = membership.ring();
    assert_eq!(ring.members().len(), 1000);
    // A multiplicative step, so that consecutive lookups are far apart on the circle.
    let mut position: u128 = 1;
    let mut next = move || {
        position = position.wrapping_mul(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645);
        Position(position)
    };
    c.bench_function("homes, Q=4096 S=1000", |b| {
        b.iter_batched(
            &mut next,
            |p| ring.homes(p.partition(ring.partitions())).len(),
            BatchSize::SmallInput,
        );
    });
    c.bench_function("replicas of a 16-byte key, Q=4096 S=1000", |b| {
        b.iter(|| ring.replicas(black_box(b"0123456789abcdef")).len());
    });
    c.bench_function("preference list, Q=4096 S=1000", |b| {
        b.iter(|| ring.preference_list(black_box(PartitionId(17))).len());
    });
    for members in [12, 300] {
        let mut history = History::new();
        let members: Vec<_> =
            (0..members).map(|it| member(it).with_host(format!("h{}", it % 100))).collect();
        let name = format!("fallbacks, Q=4096 S={}", members.len());
        let founding = Founding { members, ..membership.founding().expect("founded").clone() };
        let entry = Entry::new(1, member(0).id, Change::Create(founding)).expect("valid");
        history.insert(entry).expect("room");
        let membership = Membership::fold(&history);
        c.bench_function(&name, |b| {
            b.iter(|| membership.fallbacks(next().partition(ring.partitions())));
        });
    }
}

fn change(c: &mut Criterion) {
    let mut group = c.benchmark_group("change");
    group.sample_size(10);
    let history = history(1000);
    group.bench_function("fold of 1000 joins, Q=4096", |b| {
        b.iter(|| Membership::fold(black_box(&history)));
    });
    group.bench_function("history to bytes and back, 1001 entries", |b| {
        b.iter(|| History::from_bytes(&black_box(&history).to_bytes()));
    });
    group.bench_function("digest after a change, 1001 entries", |b| {
        b.iter_batched(
            || history.missing_from(&History::new()),
            |h| h.digest(),
            BatchSize::SmallInput,
        );
    });

    let membership = Membership::fold(&history);
    let mut longer = history.clone();
    let join = Change::Join(member(2000));
    longer.insert(Entry::new(5000, member(0).id, join).expect("valid")).expect("room");
    group.bench_function("one more join, S=1003", |b| b.iter(|| membership.refold(&longer)));
    let after = membership.refold(&longer);
    group.bench_function("difference, S=1003", |b| {
        b.iter(|| Ring::diff(membership.ring(), black_box(after.ring())));
    });
    group.finish();
}

criterion_group!(benches, lookup, change);
criterion_main!(benches);
