//! One change of a map on its way: from a library through gateways and forwarders to coordinators.
//!
//! The rules are in `docs/internals/protocols/counters.md`. A request that takes no further step
//! stands for a process that has failed, or for a lost message. The attempts that it has sent go
//! on. Answers arrive at once: a late one is like a late step, and a lost success is like an
//! unknown outcome.

use crate::engine::{Coverage, Model, Violation};

/// The library has sent the change without an id, and it is done.
pub const DONE_WITHOUT_ID: &str = "a change is done without an id";
/// A second coordinator applies the id.
pub const ID_APPLIED_AGAIN: &str = "two attempts with the id are applied";
/// The library asks another gateway, although the first one has had the change applied.
pub const GATEWAY_FAILS: &str = "a gateway falls silent after the change was applied";
/// An attempt is refused as busy while another one may be applied.
pub const BUSY_IN_DOUBT: &str = "a map is busy while another attempt is open";

/// A simpler rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A client sends a change without an id again after silence.
    RetryWithoutId,
    /// A forwarder tries the next home replica after silence.
    ForwarderTriesNext,
    /// A client drops the id when an overtaken attempt finds the map busy.
    LateBusyDropsId,
    /// A retry is sent like a first attempt, and drops the id if the map is busy.
    RetryMayDropId,
    /// A gateway drops the id of its caller, who may retry at another gateway.
    GatewayDropsId,
    /// The refusal of a retry counts for the earlier attempts, too.
    RefusalEndsDoubt,
}

/// The limits of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct World {
    /// The number of attempts that are not the first of their sender.
    pub retries: u8,
    /// The planted mistake.
    pub bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum Role {
    Library,
    Gateway,
    Forwarder,
    Coordinator,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum Delivery {
    WithIdUnlessBusy,
    WithId,
    Once,
}

/// What the sender of a request is told.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub enum Answer {
    /// The change is applied.
    Done,
    /// The request has had no effect, and will have none.
    NotDone,
    /// Like `NotDone`, because the map remembers many ids.
    Busy,
    /// The change may be applied.
    Unknown,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum Phase {
    /// It has sent no attempt yet, or has not reached its coordinator.
    New,
    /// It waits for the attempt with this number.
    Waits(usize),
    /// It may send another attempt, or give up.
    Decides,
    /// It has answered.
    Over,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
struct Request {
    role: Role,
    sender: usize,
    delivery: Delivery,
    phase: Phase,
    /// Whether one of its attempts may have been applied.
    is_in_doubt: bool,
}

const LIBRARY: Request = Request {
    role: Role::Library,
    sender: 0,
    delivery: Delivery::WithIdUnlessBusy,
    phase: Phase::New,
    is_in_doubt: false,
};

/// All requests so far, the library's first, and their effect on the merged replicas.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub struct State {
    requests: Vec<Request>,
    retries: u8,
    /// What the application is told.
    outcome: Option<Answer>,
    /// All attempts with the id write the same versions.
    has_id: bool,
    applied_without_id: u8,
}

/// One atomic step of the request with this number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It sends an attempt.
    Send(usize),
    /// It stops waiting for its latest attempt, whose answer may still come.
    Silence(usize),
    /// It ends without a success.
    GiveUp(usize),
    /// A coordinator refuses the change, or applies it and meets or misses its quorum. Replicas
    /// differ and rounds forget ids, so any coordinator may find the map busy at any time.
    Coordinate(usize, Answer),
}

impl World {
    fn has(self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn may_send_again(self, request: Request) -> bool {
        match request.role {
            _ if !request.is_in_doubt => true,
            Role::Forwarder => self.has(Bug::ForwarderTriesNext),
            _ => request.delivery != Delivery::Once || self.has(Bug::RetryWithoutId),
        }
    }

    fn send(self, state: &mut State, sender: usize) {
        let Request { role, mut delivery, phase, is_in_doubt, .. } = state.requests[sender];
        if delivery == Delivery::WithIdUnlessBusy && is_in_doubt && !self.has(Bug::RetryMayDropId) {
            delivery = Delivery::WithId;
        }
        let role = match role {
            Role::Library => Role::Gateway,
            Role::Gateway => Role::Forwarder,
            Role::Forwarder | Role::Coordinator => Role::Coordinator,
        };
        state.retries += u8::from(phase != Phase::New);
        state.requests[sender].phase = Phase::Waits(state.requests.len());
        let attempt = Request { role, sender, delivery, phase: Phase::New, is_in_doubt: false };
        state.requests.push(attempt);
        // A delay on the way is no different from a delay at the coordinator.
        if role != Role::Coordinator {
            self.send(state, state.requests.len() - 1);
        }
    }

    /// Ends a request, and tells its sender if that still listens.
    fn answer(self, state: &mut State, at: usize, answer: Answer, coverage: &mut Coverage) {
        // Its other fields are cleared, so that equivalent states are equal.
        let over = Request { phase: Phase::Over, ..LIBRARY };
        let Request { sender, .. } = std::mem::replace(&mut state.requests[at], over);
        let request = &mut state.requests[sender];
        if at == 0 {
            state.outcome = Some(answer);
        }
        if request.phase == Phase::Over {
            return;
        }
        let is_latest = request.phase == Phase::Waits(at);
        if is_latest {
            request.phase = Phase::Decides;
        }
        let is_overlooked = if is_latest { Bug::RetryMayDropId } else { Bug::LateBusyDropsId };
        let chooses = request.role == Role::Library
            || request.role == Role::Gateway && self.has(Bug::GatewayDropsId);
        match answer {
            Answer::Unknown => request.is_in_doubt = true,
            Answer::NotDone => request.is_in_doubt &= !self.has(Bug::RefusalEndsDoubt),
            Answer::Busy if request.is_in_doubt && !self.has(is_overlooked) => {
                coverage.record(BUSY_IN_DOUBT);
            }
            Answer::Busy if chooses => {
                (request.delivery, request.is_in_doubt) = (Delivery::Once, false);
                request.phase = Phase::Decides;
            }
            Answer::Done | Answer::Busy => self.answer(state, sender, answer, coverage),
        }
    }
}

impl State {
    fn check(&self, coverage: &mut Coverage) -> Result<(), Violation> {
        let fail = |promise| Violation::fail(promise, format!("{self:?}"));
        match (self.outcome, u8::from(self.has_id) + self.applied_without_id) {
            (_, 2..) => return fail("a change counts once"),
            (Some(Answer::Done), 0) => return fail("an acknowledged change counts"),
            (Some(Answer::NotDone), 1) => return fail("a refused change never counts"),
            (Some(Answer::Done), 1) if !self.has_id => coverage.record(DONE_WITHOUT_ID),
            _ => {}
        }
        Ok(())
    }
}

impl Model for World {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State {
            requests: vec![LIBRARY],
            retries: 0,
            outcome: None,
            has_id: false,
            applied_without_id: 0,
        }
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        for (at, request) in state.requests.iter().enumerate() {
            match request.phase {
                Phase::New if request.role == Role::Coordinator => {
                    let busy = request.delivery == Delivery::WithIdUnlessBusy;
                    let answers = [Answer::Done, Answer::Unknown, Answer::NotDone].into_iter();
                    let answers = answers.chain(busy.then_some(Answer::Busy));
                    steps.extend(answers.map(|answer| Step::Coordinate(at, answer)));
                }
                Phase::New => steps.push(Step::Send(at)),
                Phase::Waits(_) => steps.push(Step::Silence(at)),
                Phase::Decides => {
                    steps.push(Step::GiveUp(at));
                    if state.retries < self.retries && self.may_send_again(*request) {
                        steps.push(Step::Send(at));
                    }
                }
                Phase::Over => {}
            }
        }
    }

    fn weight(&self, _: &Step) -> u32 {
        1
    }

    fn apply(
        &self,
        state: &mut State,
        step: &Step,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        match *step {
            Step::Send(at) => {
                if at == 0 && state.has_id {
                    coverage.record(GATEWAY_FAILS);
                }
                self.send(state, at);
            }
            Step::Silence(at) => {
                let request = &mut state.requests[at];
                (request.phase, request.is_in_doubt) = (Phase::Decides, true);
            }
            Step::GiveUp(at) => {
                let is_in_doubt = state.requests[at].is_in_doubt;
                let answer = if is_in_doubt { Answer::Unknown } else { Answer::NotDone };
                self.answer(state, at, answer, coverage);
            }
            Step::Coordinate(at, answer) => {
                match (answer, state.requests[at].delivery) {
                    (Answer::NotDone | Answer::Busy, _) => {}
                    (_, Delivery::Once) => state.applied_without_id += 1,
                    _ if state.has_id => coverage.record(ID_APPLIED_AGAIN),
                    _ => state.has_id = true,
                }
                self.answer(state, at, answer, coverage);
            }
        }
        state.check(coverage)
    }

    fn quiesce(&self, _: &mut State, _: &mut Vec<Step>, _: &mut Coverage) -> Result<(), Violation> {
        Ok(())
    }

    fn show_step(&self, _: &State, step: &Step) -> String {
        format!("{step:?}")
    }

    fn title(&self) -> String {
        format!("{self:?}")
    }

    fn show_state(&self, state: &State) -> String {
        format!("{state:?}")
    }
}
