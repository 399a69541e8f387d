//! Decodes requests and sends answers.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_net::Responder;
use dynkv_proto::{Failure, FailureCode, Frame, Message};

use crate::tasks;

pub(super) fn decode<M: Message>(frame: &Frame) -> Result<M, Failure> {
    frame.message().map_err(|error| Failure::not_done(FailureCode::Invalid, error.to_string()))
}

pub(super) fn send<M: Message>(responder: Responder, outcome: Result<(M, Bytes), Failure>) {
    responder.send(match outcome {
        Ok((message, body)) => Frame::new(&message, body),
        Err(failure) => Frame::new(&failure, Bytes::new()),
    });
}

/// A reply without a body.
pub(super) fn bare<R>(reply: R) -> (R, Bytes) {
    (reply, Bytes::new())
}

/// Decodes and answers a request that never waits.
pub(super) fn inline<M: Message, R: Message>(
    frame: Frame,
    responder: Responder,
    answer: impl FnOnce(M) -> Result<(R, Bytes), Failure>,
) {
    send(responder, decode(&frame).and_then(answer));
}

/// Decodes a request, and lets `subsystem` answer it in a new task.
pub(super) fn spawned<S, M: Message + Send + 'static, R: Message, F>(
    subsystem: &Arc<S>,
    frame: Frame,
    responder: Responder,
    answer: impl FnOnce(Arc<S>, M) -> F,
) where
    F: Future<Output = Result<(R, Bytes), Failure>> + Send + 'static,
{
    match decode(&frame) {
        Ok(request) => {
            let answer = answer(subsystem.clone(), request);
            tasks::spawn(async move { send(responder, answer.await) });
        }
        Err(failure) => send::<Failure>(responder, Err(failure)),
    }
}
