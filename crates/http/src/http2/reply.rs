//! Sends the answer to an HTTP/2 request, as fast as the client reads it.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::SystemTime;

use axum::body::{Body, HttpBody};
use axum::http::header::{CONTENT_LENGTH, DATE};
use axum::http::{HeaderValue, Response};
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use tokio::time::timeout;

use crate::limits::{Part, STALL_TIME};

/// Answers are passed on in pieces. Only a client that reads gets the next one.
pub(crate) const PIECE_BYTES: usize = 64 * 1024;

/// Waits for `answer`, and sends it. Drops it as soon as the client cancels the request.
pub(crate) async fn reply(
    mut respond: SendResponse<Bytes>,
    answer: impl Future<Output = Response<Body>>,
) -> Result<(), h2::Error> {
    let response = tokio::select! {
        biased;
        response = answer => response,
        reset = poll_fn(|cx| respond.poll_reset(cx)) => return Err(reset?.into()),
    };
    let (mut head, body) = response.into_parts();
    // The memory of the answer is in use until its last piece is passed on.
    let _part = head.extensions.remove::<Part>();
    if let Ok(now) = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())) {
        head.headers.entry(DATE).or_insert(now);
    }
    if body.is_end_stream() {
        return respond.send_response(Response::from_parts(head, ()), true).map(drop);
    }
    if let Some(length) = body.size_hint().exact() {
        head.headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    let mut stream = respond.send_response(Response::from_parts(head, ()), false)?;
    let sent = send_body(&mut stream, body).await;
    if let Err(error) = &sent {
        stream.send_reset(error.reason().unwrap_or(Reason::INTERNAL_ERROR));
    }
    sent
}

async fn send_body(stream: &mut SendStream<Bytes>, mut body: Body) -> Result<(), h2::Error> {
    loop {
        let next = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx));
        let frame = tokio::select! {
            biased;
            reset = poll_fn(|cx| stream.poll_reset(cx)) => return Err(reset?.into()),
            frame = next => frame,
        };
        let frame = match frame {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => {
                tracing::debug!(%error, "an answer cannot be completed");
                return Err(Reason::INTERNAL_ERROR.into());
            }
            None => return stream.send_data(Bytes::new(), true),
        };
        let mut rest = match frame.into_data() {
            Ok(data) => data,
            Err(last) => return stream.send_trailers(last.into_trailers().unwrap_or_default()),
        };
        while !rest.is_empty() {
            wait_for_room(stream).await?;
            let piece = rest.split_to(rest.len().min(PIECE_BYTES));
            if rest.is_empty() && body.is_end_stream() {
                return stream.send_data(piece, true);
            }
            stream.send_data(piece, false)?;
        }
    }
}

/// Waits until the client has read the earlier pieces, and allows at least one more byte.
async fn wait_for_room(stream: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    // A stream that reserved more would keep it from the other streams while it waits.
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        let Ok(room) = timeout(STALL_TIME, poll_fn(|cx| stream.poll_capacity(cx))).await else {
            tracing::debug!("a client reads nothing of an answer");
            return Err(Reason::CANCEL.into());
        };
        room.ok_or(Reason::CANCEL)??;
    }
    Ok(())
}
