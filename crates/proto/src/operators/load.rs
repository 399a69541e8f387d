//! Messages about the buckets and keys that clients use most.
//!
//! A request counts at the node that has received it from the client, so the sum over all nodes
//! counts it once.

use crate::{
    Blob,
    array::{array, message},
};

message! {
    /// Asks a node for the recent requests of each bucket.
    #[derive(Default)]
    BUCKET_LOAD, BucketLoad => BucketLoadReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The requests that a node has received from clients in the last seconds.
    #[derive(Default)]
    BUCKET_LOAD_REPLY, BucketLoadReply {
        /// The time that the counts cover.
        window_ms: u64,
        /// The buckets with requests, sorted by name.
        buckets: Vec<BucketRequests>,
        /// The requests that `buckets` lacks, because the node counts a limited number of buckets,
        /// or because the name of their bucket was invalid.
        other: u64,
        /// The most requests that the count of one bucket lacks. 0 if all counts are exact.
        missed_max: u64,
    }
}

array! {
    /// The recent requests of one bucket at one node.
    #[derive(Default)]
    pub BucketRequests {
        /// The bucket.
        bucket: String,
        /// Its gets and pages of listings.
        reads: u64,
        /// Its other requests.
        writes: u64,
    }
}

message! {
    /// Asks a node for its hottest and largest keys.
    #[derive(Default)]
    KEY_LOAD, KeyLoad => KeyLoadReply {
        /// The buckets, each of which the sender must have the right to read. Empty for all buckets
        /// that it may read.
        buckets: Vec<String>,
    }
}

message! {
    /// The hottest and the largest keys of the last minute, in the requested buckets.
    #[derive(Default)]
    KEY_LOAD_REPLY, KeyLoadReply {
        /// The time that the counts cover.
        window_ms: u64,
        /// All requests for these buckets.
        requests: u64,
        /// Their estimated [work](KeyRequests::work).
        work: u64,
        /// The keys with the most work, and those with the greatest size.
        keys: Vec<KeyRequests>,
    }
}

array! {
    /// The recent requests of one key at one node. The counts are estimated from a sample, and are
    /// zero for a key that is only known for its size.
    #[derive(Default)]
    pub KeyRequests {
        /// The bucket.
        bucket: String,
        /// The key, or the beginning of a long one.
        key: Blob,
        /// A hash of the whole key, if `key` is only its beginning.
        hash: Option<u64>,
        /// Its gets.
        reads: u64,
        /// Its other requests.
        writes: u64,
        /// The bytes of these requests and their answers.
        bytes: u64,
        /// The time that they have taken, in multiples of the time for a small get.
        work: u64,
        /// The bytes of its largest request, answer or written state.
        size: u64,
    }
}
