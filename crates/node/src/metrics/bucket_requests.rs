//! The metric of the requests of each bucket, with a bounded number of labels.

use std::{cmp::Reverse, sync::Arc};

use prometheus_client::metrics::{counter::Counter, family::Family};

use super::{
    labels::{Access, BucketRequestLabels},
    load_slice::{Counts, Slice, add},
};

/// So many buckets have a label of their own.
const LABELS_MAX: usize = 64;

/// The label of all other buckets. No bucket has a slash in its name.
const OTHER: &str = "/other";

/// A bucket takes the label of another one if it has twice its requests in a slice, and so many
/// more. Otherwise each invented name would begin a new series in Prometheus.
const LEAD_MIN: u64 = 10;

/// Copies counts from the current slice to the metric.
pub(super) struct BucketRequests {
    family: Family<BucketRequestLabels, Counter>,
    labelled: Vec<Arc<str>>,
}

impl BucketRequests {
    pub(super) fn new(family: Family<BucketRequestLabels, Counter>) -> BucketRequests {
        BucketRequests { family, labelled: Vec::new() }
    }

    /// Adds the requests of `slice` that the metric does not have yet.
    pub(super) fn publish(&mut self, slice: &mut Slice) {
        if slice.counts == slice.published {
            return;
        }
        self.choose_labels(slice);
        for bucket in slice.buckets.values_mut().filter(|it| self.labelled.contains(&it.name)) {
            let new = less(bucket.counts, bucket.published);
            self.count(&bucket.name, new);
            add(&mut slice.published, new);
        }
        self.count(OTHER, less(slice.counts, slice.published));
        slice.published = slice.counts;
        slice.buckets.values_mut().for_each(|bucket| bucket.published = bucket.counts);
    }

    fn choose_labels(&mut self, slice: &Slice) {
        let requests = |name: &str| slice.buckets.get(name).map_or(0, |it| it.counts.iter().sum());
        let names = slice.buckets.values().map(|bucket| &bucket.name);
        let mut unlabelled: Vec<_> = names.filter(|name| !self.labelled.contains(name)).collect();
        unlabelled.sort_by_cached_key(|name| Reverse(requests(name)));
        for name in unlabelled {
            if self.labelled.len() < LABELS_MAX {
                self.labelled.push(name.clone());
                continue;
            }
            let idlest = self.labelled.iter_mut().min_by_key(|name| requests(name));
            let Some(idlest) = idlest.filter(|it| 2 * requests(it) + LEAD_MIN <= requests(name))
            else {
                return;
            };
            for label in labels(idlest) {
                self.family.remove(&label);
            }
            *idlest = name.clone();
        }
    }

    fn count(&self, bucket: &str, counts: Counts) {
        if counts != [0; 2] {
            for (label, count) in labels(bucket).iter().zip(counts) {
                self.family.get_or_create(label).inc_by(count);
            }
        }
    }
}

fn labels(bucket: &str) -> [BucketRequestLabels; 2] {
    [Access::Read, Access::Write]
        .map(|access| BucketRequestLabels { bucket: bucket.into(), access })
}

fn less(counts: Counts, part: Counts) -> Counts {
    [counts[0] - part[0], counts[1] - part[1]]
}
