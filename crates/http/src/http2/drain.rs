//! Reads the rest of an HTTP/2 request that was answered early.
//!
//! Otherwise its stream is reset. The standard allows that, but curl 7.88 then shows a stream error
//! in place of the answer, and the client of Java 17 waits forever.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures_util::StreamExt;
use hyper::body::{Frame, SizeHint};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::{
    limits::{BODY_TIME, DISCARD_PAUSE},
    listener::activity::Activity,
};

/// A body whose rest is read and discarded when it is dropped.
pub(crate) fn drained(body: Body, activity: Activity) -> Body {
    Body::new(Drained(body, activity))
}

struct Drained(Body, Activity);

impl HttpBody for Drained {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.0).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        if !self.0.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            let mut rest = std::mem::take(&mut self.0).into_data_stream();
            let in_use = self.1.begin();
            runtime.spawn(timeout(BODY_TIME, async move {
                while let Ok(Some(Ok(_))) = timeout(DISCARD_PAUSE, rest.next()).await {}
                drop(in_use);
            }));
        }
    }
}
