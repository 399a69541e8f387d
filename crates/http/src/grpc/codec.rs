//! Decodes requests, after it has counted their repeated fields.
//!
//! Two bytes of a request can become an operation of hundreds of bytes. So the limit on the length
//! of a message does not limit its memory.

use std::any::TypeId;
use std::iter;
use std::marker::PhantomData;

use axum::http::StatusCode;
use bytes::Buf;
use prost::{Message, decode_length_delimiter};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

use super::generated::BatchRequest;
use crate::problem::Problem;

/// Limit for the operations, edits and entries of metadata in a request.
const PARTS_MAX: usize = 100_000;

/// The number of the field `meta` in a put.
const META: usize = 5;

/// The codec of the generated service. It is its own decoder.
pub(crate) struct CountingCodec<Reply, Request>(PhantomData<(Reply, Request)>);

impl<Reply, Request> Default for CountingCodec<Reply, Request> {
    fn default() -> Self {
        CountingCodec(PhantomData)
    }
}

impl<Reply, Request> Codec for CountingCodec<Reply, Request>
where
    Reply: Message + 'static,
    Request: Message + Default + 'static,
{
    type Encode = Reply;
    type Decode = Request;
    type Encoder = ProstEncoder<Reply>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<Reply, Request: Message + Default + 'static> Decoder for CountingCodec<Reply, Request> {
    type Item = Request;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Request>, Status> {
        // Tonic passes the whole message as one chunk.
        let is_batch = TypeId::of::<Request>() == TypeId::of::<BatchRequest>();
        if parts(message.chunk(), is_batch) > PARTS_MAX {
            let detail = format!(
                "the request has more than {PARTS_MAX} operations, edits and entries of metadata"
            );
            let advice = "Send less at a time.";
            let problem = Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail, advice);
            return Err(problem.into());
        }
        ProstDecoder::default().decode(message)
    }
}

/// Counts the fields of a request. In a batch, the metadata of each operation counts, too.
fn parts(request: &[u8], is_batch: bool) -> usize {
    let meta_of = |operation| {
        let inner = fields(operation).flat_map(|(_, request)| fields(request));
        inner.filter(|(number, _)| *number == META).count()
    };
    fields(request).map(|(_, field)| if is_batch { 1 + meta_of(field) } else { 1 }).sum()
}

/// The numbers and bytes of the fields of a message. It ends where the decoder would fail.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    iter::from_fn(move || {
        let mut varint = || decode_length_delimiter(&mut message).ok();
        let key = varint()?;
        // The wire types are those of https://protobuf.dev/programming-guides/encoding/.
        let length = match key & 7 {
            0 => varint().map(|_| 0)?,
            1 => 8,
            2 => varint()?,
            5 => 4,
            _ => 0,
        };
        Some((key >> 3, message.split_off(..length)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::generated::{Operation, PutRequest, operation};

    #[test]
    fn repeated_fields_count_but_values_do_not() {
        let meta = (0..7).map(|number| (number.to_string(), String::new())).collect();
        let value = PutRequest { meta, ..Default::default() };
        let put = PutRequest { value: value.encode_to_vec().into(), w: Some(300), ..value };
        assert_eq!(parts(&put.encode_to_vec(), false), 7 + 2);

        let put = Operation { operation: Some(operation::Operation::Put(put)) };
        let batch = BatchRequest { operations: vec![put.clone(), Operation::default(), put] };
        assert_eq!(parts(&batch.encode_to_vec(), true), 3 + 2 * 7);
    }
}
