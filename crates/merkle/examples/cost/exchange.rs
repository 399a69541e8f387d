//! Runs one comparison with encoded messages, and counts them.
#![allow(dead_code, unreachable_pub)] // Two programs include this file; each uses only a part.

use std::fmt::Debug;

use dynkv_merkle::{Comparison, Difference, Entries, Reply, Request, Tree};

pub struct Exchange {
    pub comparison: Comparison,
    pub differences: Vec<Difference>,
    pub bytes: usize,
    pub requests: usize,
    /// The number of round trips, with as many requests in each as the limit allows.
    pub rounds: usize,
    pub largest: usize,
    /// Messages that have not arrived yet.
    requests_sent: Vec<Vec<u8>>,
    replies_sent: Vec<Vec<u8>>,
}

impl Exchange {
    pub fn new(tree: &Tree, peer_depth: u8, salt: u64) -> Self {
        Self {
            comparison: Comparison::new(tree).peer_depth(peer_depth).salt(salt),
            differences: Vec::new(),
            bytes: 0,
            requests: 0,
            rounds: 0,
            largest: 0,
            requests_sent: Vec::new(),
            replies_sent: Vec::new(),
        }
    }

    /// The initiator sends requests until `in_flight_max` are in flight. Returns false when the
    /// comparison is done.
    pub fn send_requests(&mut self, tree: &Tree, in_flight_max: usize) -> bool {
        while self.comparison.in_flight() < in_flight_max {
            let Ok(Some(request)) = self.comparison.next_request(tree) else { break };
            let request = request.to_bytes();
            self.count(request.len());
            self.requests += 1;
            self.requests_sent.push(request);
        }
        self.rounds += usize::from(!self.requests_sent.is_empty());
        !self.comparison.is_done()
    }

    /// The responder answers the requests, the latest first.
    pub fn answer<S: Entries<Error: Debug>>(&mut self, tree: &Tree, store: &S) {
        while let Some(request) = self.requests_sent.pop() {
            let request = Request::from_bytes(&request).unwrap();
            let reply = tree.answer(&request, store).unwrap().to_bytes();
            self.count(reply.len());
            self.replies_sent.push(reply);
        }
    }

    /// The initiator processes the replies.
    pub fn receive<S: Entries<Error: Debug>>(&mut self, tree: &Tree, store: &S) {
        for reply in self.replies_sent.drain(..) {
            let reply = Reply::from_bytes(&reply).unwrap();
            self.comparison.handle(tree, store, &reply, &mut self.differences).unwrap();
        }
    }

    fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.largest = self.largest.max(bytes);
    }

    /// Runs the whole comparison with at most `in_flight_max` requests in flight.
    pub fn run<S: Entries<Error: Debug>, T: Entries<Error: Debug>>(
        mut self,
        (tree, store): (&Tree, &S),
        (there_tree, there_store): (&Tree, &T),
        in_flight_max: usize,
    ) -> Self {
        while self.send_requests(tree, in_flight_max) {
            self.answer(there_tree, there_store);
            self.receive(tree, store);
        }
        self
    }
}
