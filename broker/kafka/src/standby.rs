//! The request with which another cluster's mirror reads this cluster's state. It travels in Kafka's
//! protocol, so that the mirror needs no second connection and no second login.
//!
//! It has version 1 of the request header, and the rest is a [`StateRequest`]. The response has the
//! correlation id, and the result with its length in front. Both are MessagePack.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tidemark_connection::{FramingError, Pending, Reply, Started};
use tidemark_mirror::entry::read_state;
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::messages::api_versions_response::ApiVersion,
    limits::REQUEST_PARTITIONS_MAX,
    messagepack,
    messages::{STATE_API_KEY, StateRequest},
};

use crate::KafkaHandler;

const REQUEST_BYTES_MAX: usize = 64 << 10;
const LENGTH_BYTES: usize = 4;

#[derive(Debug)]
pub struct Request {
    correlation: i32,
    body: Bytes,
}

/// The row for `ApiVersions`. Only mirrors get it: other clients might not expect an unknown key.
pub(super) fn row() -> ApiVersion {
    ApiVersion::default().with_api_key(STATE_API_KEY)
}

/// Takes the request off the front of `buffer`, if that is what comes next.
pub(super) fn decode(buffer: &mut BytesMut) -> Option<Result<Option<Request>, FramingError>> {
    let mut head = buffer.get(..LENGTH_BYTES + 2)?;
    let (length, key) = (head.get_u32() as usize, head.get_i16());
    (key == STATE_API_KEY).then(|| cut(buffer, length))
}

fn cut(buffer: &mut BytesMut, length: usize) -> Result<Option<Request>, FramingError> {
    let malformed = || FramingError("a mirror's request for the state is malformed".to_owned());
    if length > REQUEST_BYTES_MAX {
        return Err(malformed());
    }
    if buffer.len() < LENGTH_BYTES + length {
        buffer.reserve(LENGTH_BYTES + length - buffer.len());
        return Ok(None);
    }
    let mut frame = buffer.split_to(LENGTH_BYTES + length).freeze().split_off(LENGTH_BYTES);
    let mut open = || {
        let (_key, version) = (frame.try_get_i16().ok()?, frame.try_get_i16().ok()?);
        let (correlation, id_bytes) = (frame.try_get_i32().ok()?, frame.try_get_i16().ok()?);
        let body = frame.get(usize::try_from(id_bytes).unwrap_or(0)..)?;
        (version == 0).then(|| Request { correlation, body: Bytes::copy_from_slice(body) })
    };
    open().map(Some).ok_or_else(malformed)
}

pub(super) fn begin(handler: &KafkaHandler, Request { correlation, body }: Request) -> Started {
    let (broker, is_encrypted) = (handler.broker.clone(), handler.is_encrypted);
    let mirrors = Arc::clone(&handler.mirrors);
    let request = messagepack::decode::<StateRequest>(&body, REQUEST_PARTITIONS_MAX);
    let reply = async move {
        let outcome = match request {
            Ok(request) => read_state(mirrors, broker, request, is_encrypted).await,
            Err(error) => Err(Failure::new(ErrorCode::UnsupportedApi, error.to_string())),
        };
        let mut body = Vec::new();
        messagepack::encode(&outcome, &mut body).expect("plain data encodes into a vector");
        let Ok(length) = u32::try_from(body.len() + 2 * LENGTH_BYTES) else {
            return Reply::closing("the state is too large for a response".to_owned());
        };
        let mut frame = BytesMut::with_capacity(body.len() + 3 * LENGTH_BYTES);
        frame.put_u32(length);
        frame.put_i32(correlation);
        frame.put_u32(length - 8);
        frame.put_slice(&body);
        Reply::new(frame.freeze(), Vec::new())
    };
    Started::Reply { held_bytes: body.len(), pending: Pending::Waiting(Box::pin(reply)) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidemark_mirror_core::kafka::{CLIENT_ID, ReadState, encode};

    use super::*;

    proptest! {
        #[test]
        fn a_request_is_read_once_it_is_whole_and_no_damage_panics(at: usize, byte: u8) {
            let request = StateRequest::Users { known: Some(7) };
            let whole = BytesMut::from(encode(CLIENT_ID, &ReadState::new(request.clone()), (0, 42)));
            let at = at % whole.len();
            prop_assert!(matches!(decode(&mut whole[..at].into()), None | Some(Ok(None))));
            let mut buffer = whole.clone();
            let read = decode(&mut buffer).unwrap().unwrap().unwrap();
            prop_assert_eq!((read.correlation, buffer.len()), (42, 0));
            prop_assert_eq!(messagepack::decode(&read.body, 1), Ok(request));
            buffer = whole;
            buffer[at] = byte;
            drop(decode(&mut buffer));
        }
    }
}
