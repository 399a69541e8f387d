//! The envelope of each message, and the code that coordinates it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use dynkv_proto::{
    ChangeMap, EditMap, EndTurn, Failure, Get, List, ListAll, Put, PutWith, Request, Restore,
    TakeTurn, Touch,
};
use tracing::{Span, debug_span};

use crate::{
    coordinator::{
        answer::Answer,
        list,
        read::get,
        request::{Context, Coordinated, Envelope, Target},
        write::{check::Write, coordinate, map, put, touch, turn},
    },
    core::Core,
    metrics::Operation,
};

/// A message that becomes an [operation](dynkv_state::Operation) on one key.
trait Writes: Request + Send {
    fn envelope(&mut self) -> Envelope<'_>;
    fn span(&self) -> Span;
    fn check(self, core: &Core, context: &mut Context, body: Bytes) -> Result<Write, Failure>;
}

impl<W: Writes> Coordinated for W {
    fn envelope(&mut self) -> Envelope<'_> {
        Writes::envelope(self)
    }
    fn span(&self) -> Span {
        Writes::span(self)
    }
    async fn run(self, core: Arc<Core>, mut context: Context, body: Bytes, answer: Answer) {
        context.note_coordination(core.cluster.me.id);
        match &mut self.check(&core, &mut context, body) {
            Ok(write) => coordinate(&core, context, write, answer).await,
            Err(failure) => answer.failed(failure),
        }
    }
}

impl Writes for Put {
    fn envelope(&mut self) -> Envelope<'_> {
        let operation = if self.tombstone { Operation::Delete } else { Operation::Put };
        let Put { bucket, key, timeout_ms, hops, .. } = self;
        let plain = Envelope::new(operation, bucket, Target::Key(key), timeout_ms, hops);
        Envelope { trace: self.trace, ..plain }
    }
    fn span(&self) -> Span {
        debug_span!("put", put_id = %self.put_id)
    }
    fn check(self, core: &Core, context: &mut Context, body: Bytes) -> Result<Write, Failure> {
        put::put(core, context, PutWith::new(self), body)
    }
}

impl Writes for PutWith {
    fn envelope(&mut self) -> Envelope<'_> {
        let conditional = self.if_tag.map(|_| (self.put.put_id, put::attempt_of(&self.put)));
        Envelope { conditional, ..Writes::envelope(&mut self.put) }
    }
    fn span(&self) -> Span {
        Writes::span(&self.put)
    }
    fn check(self, core: &Core, context: &mut Context, body: Bytes) -> Result<Write, Failure> {
        put::put(core, context, self, body)
    }
}

fn envelope_of(change: &mut ChangeMap) -> Envelope<'_> {
    let ChangeMap { bucket, key, timeout_ms, hops, .. } = change;
    Envelope::new(Operation::Put, bucket, Target::Key(key), timeout_ms, hops)
}

impl Writes for EditMap {
    fn envelope(&mut self) -> Envelope<'_> {
        envelope_of(&mut self.change)
    }
    fn span(&self) -> Span {
        debug_span!("change", put_id = %self.change.id)
    }
    fn check(self, core: &Core, context: &mut Context, body: Bytes) -> Result<Write, Failure> {
        map::change(core, context, self, &body)
    }
}

impl Writes for Restore {
    fn envelope(&mut self) -> Envelope<'_> {
        envelope_of(&mut self.change)
    }
    fn span(&self) -> Span {
        debug_span!("change", put_id = %self.change.id)
    }
    fn check(self, core: &Core, context: &mut Context, body: Bytes) -> Result<Write, Failure> {
        map::restore(core, context, &self, body)
    }
}

impl Writes for Touch {
    fn envelope(&mut self) -> Envelope<'_> {
        Envelope { operation: Operation::Put, ..self.get.envelope() }
    }
    fn span(&self) -> Span {
        debug_span!("touch", request_id = new_request_id())
    }
    fn check(self, core: &Core, context: &mut Context, _: Bytes) -> Result<Write, Failure> {
        touch::touch(core, context, &self)
    }
}

impl Coordinated for Get {
    fn envelope(&mut self) -> Envelope<'_> {
        let Get { bucket, key, timeout_ms, hops, .. } = self;
        let plain = Envelope::new(Operation::Get, bucket, Target::Key(key), timeout_ms, hops);
        Envelope { trace: self.trace, ..plain }
    }
    fn span(&self) -> Span {
        debug_span!("get", request_id = new_request_id())
    }
    fn run(
        self,
        core: Arc<Core>,
        context: Context,
        _: Bytes,
        answer: Answer,
    ) -> impl Future<Output = ()> + Send {
        get::get(core, context, self, answer)
    }
}

impl Coordinated for TakeTurn {
    fn envelope(&mut self) -> Envelope<'_> {
        Envelope { is_turn: true, may_yield: self.is_first, ..self.get.envelope() }
    }
    fn span(&self) -> Span {
        debug_span!("turn", request_id = new_request_id())
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        turn::give(&core, context, self, answer).await;
    }
}

impl Coordinated for EndTurn {
    fn envelope(&mut self) -> Envelope<'_> {
        Envelope { is_turn: true, ..self.get.envelope() }
    }
    fn span(&self) -> Span {
        debug_span!("turn", request_id = new_request_id())
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        turn::end(&core, context, self, answer).await;
    }
}

impl Coordinated for List {
    fn envelope(&mut self) -> Envelope<'_> {
        let List { bucket, partition, timeout_ms, hops, .. } = self;
        Envelope::new(Operation::List, bucket, Target::Partition(*partition), timeout_ms, hops)
    }
    fn span(&self) -> Span {
        debug_span!("list", request_id = new_request_id())
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        list::list(core, context, self, list::Ask::Enough, answer).await;
    }
}

impl Coordinated for ListAll {
    fn envelope(&mut self) -> Envelope<'_> {
        self.list.envelope()
    }
    fn span(&self) -> Span {
        self.list.span()
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        list::list(core, context, self.list, list::Ask::All, answer).await;
    }
}

/// Tells requests without a put id apart in detailed logs.
fn new_request_id() -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(1);
    COUNT.fetch_add(1, Ordering::Relaxed)
}
