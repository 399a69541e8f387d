//! The table of pending calls of one stream. No I/O.
//!
//! The id of a request is `generation << 32 | slot`. The generation of a slot grows each time the
//! slot is freed. So an answer that arrives after its caller has left does not match, and is
//! dropped.

use std::collections::VecDeque;

use bytes::Bytes;
use dynkv_proto::{Clock, Frame, kinds};
use tokio::sync::oneshot;

use crate::budget::Reservation;
use crate::call_error::CallError;
use crate::wire::Batch;

/// The polls of watches on a stream. They wait for long, so they have a limit of their own.
const POLLS_MAX: usize = 16 * 1024;

/// The slot in the id of a probe. No call has it. The time of sending stands for the generation.
const PROBE_SLOT: u32 = u32::MAX;

/// When the request `id` was sent, if it is a probe.
pub(crate) fn probe_sent_ms(id: u64) -> Option<u32> {
    (id as u32 == PROBE_SLOT).then_some((id >> 32) as u32)
}

/// A request that a node answers at once, and without its disk.
pub fn probe() -> Frame {
    Frame::new(&Clock { partition: 0 }, Bytes::new())
}

/// An answer. One from a node in this process keeps its room there until the caller takes it.
type Answer = (Frame, Option<Reservation>);

/// Receives the answer or the error of a call.
pub(crate) type Reply = oneshot::Receiver<Result<Answer, CallError>>;

type Caller = oneshot::Sender<Result<Answer, CallError>>;

#[derive(Debug)]
enum State {
    Free,
    /// Not sent yet. The caller can still withdraw the request.
    Queued(Frame, Caller),
    /// Passed to QUIC, at least in part, or taken directly. The peer may have acted on the request.
    Sent(Caller),
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    is_poll: bool,
    state: State,
}

/// The pending calls of one stream.
#[derive(Debug)]
pub(crate) struct Calls {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// The ids of queued calls, in order. May also contain ids of abandoned calls.
    queue: VecDeque<u64>,
    queued_bytes: usize,
    /// The pending calls that are polls of watches.
    polls: usize,
    /// The id of the probe that is to be sent next.
    due_probe: Option<u64>,
    in_flight_max: usize,
    queue_bytes_max: usize,
    /// The reason why new calls are refused, if they are.
    closed: Option<String>,
}

/// Why a new call is refused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BeginError {
    Closed(String),
    Busy,
}

/// How far a call had come when its caller abandoned it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CallProgress {
    /// The request was not sent, and never will be.
    NotSent,
    /// The peer may have acted on the request.
    Sent,
    /// The call was already over.
    Answered,
}

impl Calls {
    pub(crate) fn new(in_flight_max: usize, queue_bytes_max: usize) -> Calls {
        let (slots, free, queue) = (Vec::new(), Vec::new(), VecDeque::new());
        Calls {
            slots,
            free,
            queue,
            queued_bytes: 0,
            polls: 0,
            due_probe: None,
            in_flight_max,
            queue_bytes_max,
            closed: None,
        }
    }

    /// Queues a request. Returns its id and the receiver of its answer.
    pub(crate) fn begin(&mut self, frame: Frame) -> Result<(u64, Reply), BeginError> {
        if let Some(reason) = &self.closed {
            return Err(BeginError::Closed(reason.clone()));
        }
        let bytes = frame.wire_len();
        if self.queued_bytes > 0 && self.queued_bytes + bytes > self.queue_bytes_max {
            return Err(BeginError::Busy);
        }
        let is_poll = frame.kind == kinds::WATCH_POLL;
        let is_full = match is_poll {
            true => self.polls >= POLLS_MAX,
            false => self.slots.len() - self.free.len() - self.polls >= self.in_flight_max,
        };
        if is_full {
            return Err(BeginError::Busy);
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, is_poll, state: State::Free });
            (self.slots.len() - 1) as u32
        });
        // Abandoned calls leave their ids in the queue. Remove them before they fill it while the
        // writer is blocked.
        if self.queue.len() >= 2 * (self.in_flight_max + self.polls) {
            let slots = &self.slots;
            self.queue.retain(|id| {
                matches!(slot_of(slots, *id).map(|slot| &slot.state), Some(State::Queued(..)))
            });
        }
        let (sender, reply) = oneshot::channel();
        let slot = &mut self.slots[index as usize];
        slot.state = State::Queued(frame, sender);
        slot.is_poll = is_poll;
        self.polls += usize::from(is_poll);
        let id = u64::from(slot.generation) << 32 | u64::from(index);
        self.queue.push_back(id);
        self.queued_bytes += bytes;
        Ok((id, reply))
    }

    /// Puts a probe before the queued requests. It needs no slot, so a busy stream takes it, too.
    pub(crate) fn probe(&mut self, now_ms: u32) {
        self.due_probe = Some(u64::from(now_ms) << 32 | u64::from(PROBE_SLOT));
    }

    /// Moves queued requests into `batch` until it is full. They count as sent from then on.
    pub(crate) fn fill(&mut self, batch: &mut Batch) {
        while !batch.is_full()
            && let Some((id, frame)) = self.next_request()
        {
            batch.push(id, frame);
        }
    }

    /// Takes the oldest queued request. It counts as sent from then on.
    pub(crate) fn next_request(&mut self) -> Option<(u64, Frame)> {
        if let Some(id) = self.due_probe.take()
            && !self.is_closed()
        {
            return Some((id, probe()));
        }
        loop {
            let id = self.queue.pop_front()?;
            let Some(slot) = slot_of_mut(&mut self.slots, id) else { continue };
            match std::mem::replace(&mut slot.state, State::Free) {
                State::Queued(frame, sender) => {
                    slot.state = State::Sent(sender);
                    self.queued_bytes -= frame.wire_len();
                    return Some((id, frame));
                }
                other => slot.state = other,
            }
        }
    }

    /// Passes an answer to its caller, if the caller still waits.
    pub(crate) fn complete(&mut self, id: u64, frame: Frame) {
        if let Some(sender) = self.end(id) {
            // Fails if the caller has just left.
            let _ = sender.send(Ok((frame, None)));
        }
    }

    /// Ends a call that has an answer. Returns the sender to its caller, if the caller still waits.
    pub(crate) fn end(&mut self, id: u64) -> Option<Caller> {
        // An answer to a request that is still queued is invalid, and ignored.
        matches!(slot_of(&self.slots, id)?.state, State::Sent(_)).then(|| self.release(id))?
    }

    /// Ends a call whose caller no longer waits.
    pub(crate) fn abandon(&mut self, id: u64) -> CallProgress {
        let outcome = match slot_of(&self.slots, id).map(|slot| &slot.state) {
            Some(State::Queued(..)) => CallProgress::NotSent,
            Some(State::Sent(_)) => CallProgress::Sent,
            Some(State::Free) | None => CallProgress::Answered,
        };
        self.release(id);
        outcome
    }

    /// Refuses new calls and fails queued ones with `not_sent`. Calls already sent stay open.
    pub(crate) fn close(&mut self, reason: &str, not_sent: impl Fn() -> CallError) {
        self.closed.get_or_insert_with(|| reason.to_owned());
        while let Some(id) = self.queue.pop_front() {
            if let Some(sender) = self.release(id) {
                let _ = sender.send(Err(not_sent()));
            }
        }
    }

    /// Like [`close`](Calls::close), but also fails the calls already sent, with `lost`.
    pub(crate) fn close_and_fail(
        &mut self,
        reason: &str,
        not_sent: impl Fn() -> CallError,
        lost: impl Fn() -> CallError,
    ) {
        self.close(reason, not_sent);
        for index in 0..self.slots.len() {
            let id = u64::from(self.slots[index].generation) << 32 | index as u64;
            if let Some(sender) = self.release(id) {
                let _ = sender.send(Err(lost()));
            }
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_some()
    }

    /// Frees the slot of a call and returns the sender to its caller, unless the call is over.
    fn release(&mut self, id: u64) -> Option<Caller> {
        let slot = slot_of_mut(&mut self.slots, id)?;
        let sender = match std::mem::replace(&mut slot.state, State::Free) {
            State::Free => return None,
            State::Queued(frame, sender) => {
                self.queued_bytes -= frame.wire_len();
                sender
            }
            State::Sent(sender) => sender,
        };
        slot.generation = slot.generation.wrapping_add(1);
        self.polls -= usize::from(slot.is_poll);
        self.free.push(id as u32);
        Some(sender)
    }
}

fn slot_of(slots: &[Slot], id: u64) -> Option<&Slot> {
    slots.get(id as u32 as usize).filter(|slot| u64::from(slot.generation) == id >> 32)
}

fn slot_of_mut(slots: &mut [Slot], id: u64) -> Option<&mut Slot> {
    slots.get_mut(id as u32 as usize).filter(|slot| u64::from(slot.generation) == id >> 32)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::SocketAddr;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const IN_FLIGHT_MAX: usize = 4;
    const QUEUE_BYTES_MAX: usize = 400;

    fn frame(body_bytes: usize, mark: u16) -> Frame {
        Frame { kind: mark, header: Bytes::new(), body: Bytes::from(vec![0; body_bytes]) }
    }

    fn not_sent() -> CallError {
        CallError::Busy { remote: SocketAddr::from(([127, 0, 0, 1], 1)) }
    }

    fn lost() -> CallError {
        CallError::Lost { remote: SocketAddr::from(([127, 0, 0, 1], 1)), reason: String::new() }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Begin {
            body_bytes: usize,
        },
        Fill,
        /// Answers the call that was begun `back` calls before the latest one. It may be over.
        Complete {
            back: usize,
        },
        CompleteUnknown {
            id: u64,
        },
        Abandon {
            back: usize,
        },
        Close,
        CloseAndFail,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (0..300usize).prop_map(|body_bytes| Step::Begin { body_bytes }),
            4 => Just(Step::Fill),
            4 => (0..8usize).prop_map(|back| Step::Complete { back }),
            1 => any::<u64>().prop_map(|id| Step::CompleteUnknown { id }),
            3 => (0..8usize).prop_map(|back| Step::Abandon { back }),
            1 => Just(Step::Close),
            1 => Just(Step::CloseAndFail),
        ]
    }

    /// The expected state of a pending call.
    struct Expected {
        id: u64,
        bytes: usize,
        sent: bool,
        reply: Reply,
    }

    /// The number and id of the call that was begun `back` calls before the latest one.
    fn pick(begun: &[u64], back: usize) -> Option<(usize, u64)> {
        let number = begun.len().checked_sub(back + 1)?;
        Some((number, begun[number]))
    }

    fn check(steps: Vec<Step>) -> Result<(), TestCaseError> {
        let mut calls = Calls::new(IN_FLIGHT_MAX, QUEUE_BYTES_MAX);
        let mut open: BTreeMap<usize, Expected> = BTreeMap::new();
        let (mut begun, mut closed) = (Vec::new(), false);
        for step in steps {
            let queued_bytes: usize =
                open.values().filter(|call| !call.sent).map(|call| call.bytes).sum();
            prop_assert_eq!(calls.queued_bytes, queued_bytes);
            prop_assert!(calls.queue.len() <= 2 * IN_FLIGHT_MAX);
            match step {
                Step::Begin { body_bytes } => {
                    let frame = frame(body_bytes, begun.len() as u16);
                    let bytes = frame.wire_len();
                    let fits = queued_bytes == 0 || queued_bytes + bytes <= QUEUE_BYTES_MAX;
                    match calls.begin(frame) {
                        Ok((id, reply)) => {
                            prop_assert!(!closed && fits && open.len() < IN_FLIGHT_MAX);
                            prop_assert!(!begun.contains(&id), "an id was given twice");
                            open.insert(begun.len(), Expected { id, bytes, sent: false, reply });
                            begun.push(id);
                        }
                        Err(BeginError::Closed(reason)) => prop_assert!(closed && reason == "over"),
                        Err(BeginError::Busy) => {
                            prop_assert!(!closed && (!fits || open.len() == IN_FLIGHT_MAX));
                        }
                    }
                }
                Step::Fill => {
                    let mut batch = Batch::default();
                    calls.fill(&mut batch);
                    // The batch contains all queued requests in order.
                    let mut wire = Vec::new();
                    batch.chunks().iter().for_each(|chunk| wire.extend_from_slice(chunk));
                    let mut wire = bytes::BytesMut::from(&wire[..]);
                    for (number, call) in open.iter_mut().filter(|(_, call)| !call.sent) {
                        let (id, frame) = Frame::read(&mut wire, 10_000).unwrap().unwrap();
                        prop_assert_eq!((id, frame.kind), (call.id, *number as u16));
                        call.sent = true;
                    }
                    prop_assert!(wire.is_empty());
                }
                Step::Complete { back } => {
                    let Some((number, id)) = pick(&begun, back) else { continue };
                    calls.complete(id, frame(1, number as u16));
                    if open.get(&number).is_some_and(|call| call.sent) {
                        let mut call = open.remove(&number).expect("just seen");
                        prop_assert_eq!(
                            call.reply.try_recv().unwrap().unwrap().0.kind,
                            number as u16
                        );
                    }
                }
                Step::CompleteUnknown { id } if !begun.contains(&id) => {
                    calls.complete(id, frame(1, u16::MAX));
                }
                Step::CompleteUnknown { .. } => {}
                Step::Abandon { back } => {
                    let Some((number, id)) = pick(&begun, back) else { continue };
                    let expected = match open.remove(&number) {
                        None => CallProgress::Answered,
                        Some(call) if call.sent => CallProgress::Sent,
                        Some(_) => CallProgress::NotSent,
                    };
                    prop_assert_eq!(calls.abandon(id), expected);
                }
                Step::Close | Step::CloseAndFail => {
                    closed = true;
                    let all = matches!(step, Step::CloseAndFail);
                    if all {
                        calls.close_and_fail("over", not_sent, lost);
                    } else {
                        calls.close("over", not_sent);
                    }
                    for (number, mut call) in std::mem::take(&mut open) {
                        match call.sent {
                            false => {
                                prop_assert_eq!(
                                    call.reply.try_recv().unwrap().unwrap_err(),
                                    not_sent()
                                );
                            }
                            true if all => {
                                prop_assert_eq!(
                                    call.reply.try_recv().unwrap().unwrap_err(),
                                    lost()
                                );
                            }
                            true => {
                                open.insert(number, call);
                            }
                        }
                    }
                }
            }
            // No other call was answered.
            for call in open.values_mut() {
                prop_assert_eq!(
                    call.reply.try_recv().unwrap_err(),
                    oneshot::error::TryRecvError::Empty
                );
            }
        }
        Ok(())
    }

    proptest! {
        #[test]
        fn each_call_ends_once_with_the_right_result(steps in prop::collection::vec(step(), 0..200)) {
            check(steps)?;
        }
    }

    #[test]
    fn abandoned_calls_leave_nothing_in_the_queue() {
        let mut calls = Calls::new(IN_FLIGHT_MAX, QUEUE_BYTES_MAX);
        for _ in 0..10_000 {
            let (id, _reply) = calls.begin(frame(100, 0)).unwrap();
            assert_eq!(calls.abandon(id), CallProgress::NotSent);
        }
        assert!(
            calls.queue.len() <= 2 * IN_FLIGHT_MAX
                && calls.slots.len() == 1
                && calls.queued_bytes == 0
        );
    }
}
