//! The APIs of Streams groups (KIP-1071), which are framed, decoded and encoded here.
//!
//! The messages of `kafka-protocol` are not used, because coordinators store these structures, and
//! because a request that is too large gets an error code instead of a closed connection.

mod messages;
mod wire;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use self::wire::Reader;
pub use self::{
    messages::*,
    wire::{BODY_BYTES_MAX, DecodeError, ELEMENTS_MAX, Null, Wire},
};
use super::{HEAD_BYTES, PREFIX_BYTES, RequestError, cut_frame, layout, writer::Writer};

/// Both APIs have the versions from 0 to this one.
pub const VERSION_MAX: i16 = 1;

/// The codes of a [`Status`].
pub mod status {
    pub const STALE_TOPOLOGY: i8 = 0;
    pub const MISSING_SOURCE_TOPICS: i8 = 1;
    pub const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
    pub const MISSING_INTERNAL_TOPICS: i8 = 3;
    pub const SHUTDOWN_APPLICATION: i8 = 4;
    pub const ASSIGNMENT_DELAYED: i8 = 5;
    /// Only clients of version 1 understand it.
    pub const MISSING_CLIENT_TAGS: i8 = 6;
}

/// An API, with its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Api {
    StreamsGroupHeartbeat = 88,
    StreamsGroupDescribe = 89,
}

impl Api {
    pub const ALL: &[Self] = &[Self::StreamsGroupHeartbeat, Self::StreamsGroupDescribe];

    pub fn find(key: i16) -> Option<Self> {
        Self::ALL.iter().copied().find(|api| *api as i16 == key)
    }
}

/// One request, not decoded beyond its header.
#[derive(Clone, Debug)]
pub struct Request {
    pub api: Api,
    pub version: i16,
    pub correlation: i32,
    pub client_id: Option<String>,
    /// Length on the wire, the prefix included.
    pub wire_bytes: usize,
    body: Bytes,
}

impl Request {
    /// The message, which must be that of the request's API.
    pub fn decode<M: Wire>(&self) -> Result<M, DecodeError> {
        if self.body.len() > BODY_BYTES_MAX {
            return Err(DecodeError::TooLarge);
        }
        M::read(&mut Reader::new(&self.body, self.version))
    }
}

/// Like [`decode_request`](super::decode_request), if a request of these APIs comes next.
pub fn decode_request(
    buffer: &mut BytesMut,
    bytes_max: usize,
) -> Option<Result<Option<Request>, RequestError>> {
    let api = Api::find(buffer.get(PREFIX_BYTES..PREFIX_BYTES + 2)?.get_i16())?;
    let frame = cut_frame(buffer, bytes_max);
    Some(frame.and_then(|frame| frame.map(|frame| open(api, frame)).transpose()))
}

fn open(api: Api, mut frame: Bytes) -> Result<Request, RequestError> {
    let wire_bytes = PREFIX_BYTES + frame.len();
    if frame.len() < HEAD_BYTES {
        return Err(RequestError::Header(format!("truncated at {} bytes", frame.len())));
    }
    let (_key, version, correlation) = (frame.get_i16(), frame.get_i16(), frame.get_i32());
    if !(0..=VERSION_MAX).contains(&version) {
        return Err(RequestError::Header(format!(
            "{api:?} version {version} is not supported; supported versions: 0..{VERSION_MAX}"
        )));
    }
    let (client_id, length) =
        layout::client_id(&frame, true).map_err(|error| RequestError::Header(error.to_string()))?;
    let client_id = client_id.map(|id| String::from_utf8_lossy(id).into_owned());
    frame.advance(length);
    Ok(Request { api, version, correlation, client_id, wire_bytes, body: frame })
}

/// An encoded response, its prefix included.
pub fn encode_response(
    response: &impl Wire,
    version: i16,
    correlation: i32,
) -> Result<Bytes, String> {
    let mut writer = Writer::new(correlation, true);
    response.write(&mut writer, version);
    writer.finish()
}

/// An encoded request, its prefix included. For simulated clients and tests.
pub fn encode_request(
    (api, version): (Api, i16),
    correlation: i32,
    client_id: &str,
    request: &impl Wire,
) -> Result<Bytes, String> {
    // The client id is not a compact string in any version.
    let mut writer = Writer::onto(BytesMut::zeroed(PREFIX_BYTES), false);
    writer.out.put_i16(api as i16);
    writer.out.put_i16(version);
    writer.out.put_i32(correlation);
    writer.string(client_id);
    writer.is_flexible = true;
    writer.no_tagged_fields();
    request.write(&mut writer, version);
    writer.finish()
}

/// Decodes a response without its prefix. For simulated clients and tests.
pub fn decode_response<M: Wire>(response: &[u8], version: i16) -> Result<M, DecodeError> {
    let mut reader = Reader::new(response, version);
    let _correlation = i32::read(&mut reader)?;
    reader.end_structure()?;
    M::read(&mut reader)
}

#[cfg(test)]
mod tests;
