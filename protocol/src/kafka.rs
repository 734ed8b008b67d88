//! Kafka's wire protocol: request decoding, response encoding, and the supported API versions.
//!
//! The message types come from the `kafka-protocol` crate. This module adds framing, headers,
//! validation of every length before allocation ([`layout`]), zero-copy fetch responses
//! ([`fetch`]), a fast path for [`produce`], and the old versions that the crate has removed:
//! `rewrite` for their messages, and [`message_set`] for their records. The APIs of Streams groups are
//! entirely in [`streams`].

pub mod apis;
mod consumer_protocol;
pub mod error;
pub mod fetch;
pub mod layout;
pub mod message_set;
pub mod produce;
mod rewrite;
pub mod share;
pub mod streams;
pub mod writer;

use bytes::{Buf, BufMut, Bytes, BytesMut};
pub use kafka_protocol::{
    error::ResponseError,
    messages,
    protocol::{Decodable, Encodable, HeaderVersion, Message, StrBytes},
};
use kafka_protocol::{messages::ApiKey, protocol::VersionRange};

use self::apis::Api;
pub use self::consumer_protocol::{decode_assignment, decode_subscription, encode_embedded};
use crate::frame::reserve_step;

/// Length of the prefix of every request and response.
const PREFIX_BYTES: usize = 4;
/// API key, version and correlation id: what every request begins with.
const HEAD_BYTES: usize = 8;
/// The first version of `ApiVersions` that names the client's software.
const VERSIONS_WITH_SOFTWARE: i16 = 3;
/// The first version of `ApiVersions` that names a node.
const VERSIONS_WITH_NODE: i16 = 5;

/// Bytes that are not a request, so that no answer is possible. The broker closes the connection.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("a request of {claimed} bytes; the limit is {max}")]
    Length { claimed: i32, max: usize },
    #[error("unsupported API key {0}")]
    UnknownApi(i16),
    #[error("{api:?} version {version} is not supported; supported versions: {range}")]
    Version { api: ApiKey, version: i16, range: VersionRange },
    #[error("{api:?} version {version}: {reason}")]
    Malformed { api: ApiKey, version: i16, reason: String },
    #[error("the request's header: {0}")]
    Header(String),
}

/// One request, not decoded beyond its header.
#[derive(Clone, Debug)]
pub struct Request {
    pub api: &'static Api,
    /// The version that it has on the wire, in which it is answered.
    pub version: i16,
    /// Whether the request has that version. If not, the answer names the supported ones.
    pub is_served: bool,
    pub correlation: i32,
    pub client_id: Option<StrBytes>,
    /// Its lengths have been checked: decoding allocates no more than a small multiple of it.
    body: Bytes,
    /// Length on the wire, the prefix included.
    pub wire_bytes: usize,
}

impl Request {
    /// The message, which must be that of the request's API. Records are slices of what was
    /// received.
    pub fn decode<M: Decodable + Message>(self) -> Result<M, RequestError> {
        let Self { api, version, body, .. } = self;
        let known = nearest::<M>(version);
        if known == version
            && let Ok(message) = M::decode(&mut body.clone(), version)
        {
            return Ok(message);
        }
        // A removed version, or a text that is not UTF-8.
        let malformed = |reason| RequestError::Malformed { api: api.key, version, reason };
        let body = api.request_in(version, known, &body);
        let mut body = body.map_err(|error| malformed(error.to_string()))?;
        M::decode(&mut body, known).map_err(|error| malformed(error.to_string()))
    }

    /// The name of the client's software, from version 3 of `ApiVersions` on (KIP-511).
    /// That request is read in place, because it gets an answer even if [`Self::decode`] would fail.
    pub fn client_software(&self) -> Option<&str> {
        let has_name =
            self.api.key == ApiKey::ApiVersions && self.version >= VERSIONS_WITH_SOFTWARE;
        let mut cursor = layout::Cursor::new(&self.body, self.version, true);
        std::str::from_utf8(cursor.string().ok().filter(|_| has_name)??).ok()
    }

    /// The cluster and the node that the client takes this one for, from version 5 of `ApiVersions`
    /// on (KIP-1242).
    pub fn meant_node(&self) -> Option<(&str, i32)> {
        let has_node = self.api.key == ApiKey::ApiVersions && self.version >= VERSIONS_WITH_NODE;
        let mut cursor = layout::Cursor::new(&self.body, self.version, true);
        let _client = cursor.string().ok().filter(|_| has_node)?;
        let _its_version = cursor.string().ok()?;
        let cluster = std::str::from_utf8(cursor.string().ok()??).ok()?;
        Some((cluster, i32::from_be_bytes(cursor.take().ok()?)))
    }
}

/// `version`, or the oldest that `kafka-protocol` has of a message if it has removed that one.
fn nearest<M: Message>(version: i16) -> i16 {
    version.max(M::VERSIONS.min)
}

/// Cuts one request off the front of `buffer`. `None` when more bytes are needed, for some of which `buffer` has room: a
/// length that is only claimed reserves no memory for all of it.
pub fn decode_request(
    buffer: &mut BytesMut,
    bytes_max: usize,
) -> Result<Option<Request>, RequestError> {
    cut_frame(buffer, bytes_max)?.map(open).transpose()
}

/// The next request without its prefix, once it is whole.
fn cut_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, RequestError> {
    let Some(prefix) = buffer.first_chunk() else { return Ok(None) };
    let claimed = i32::from_be_bytes(*prefix);
    let length = usize::try_from(claimed).ok().filter(|length| *length <= bytes_max);
    let length = length.ok_or(RequestError::Length { claimed, max: bytes_max })?;
    let wire_bytes = PREFIX_BYTES + length;
    if buffer.len() < wire_bytes {
        reserve_step(buffer, wire_bytes, 0);
        return Ok(None);
    }
    let mut frame = buffer.split_to(wire_bytes).freeze();
    frame.advance(PREFIX_BYTES);
    Ok(Some(frame))
}

fn open(mut frame: Bytes) -> Result<Request, RequestError> {
    let wire_bytes = PREFIX_BYTES + frame.len();
    let Some(head) = frame.first_chunk::<HEAD_BYTES>() else {
        return Err(RequestError::Header(format!("truncated at {} bytes", frame.len())));
    };
    let key = i16::from_be_bytes([head[0], head[1]]);
    let asked = i16::from_be_bytes([head[2], head[3]]);
    let api = apis::find(key).ok_or(RequestError::UnknownApi(key))?;
    let version = if api.serves(asked) {
        asked
    } else if api.key == ApiKey::ApiVersions {
        // This is how a client learns the supported versions: the answer has the oldest version,
        // and the body is ignored.
        let correlation = i32::from_be_bytes([head[4], head[5], head[6], head[7]]);
        let (version, client_id, body) = (api.min, None, Bytes::new());
        let is_served = false;
        return Ok(Request { api, version, is_served, correlation, client_id, body, wire_bytes });
    } else {
        let range = VersionRange { min: api.min, max: api.max };
        return Err(RequestError::Version { api: api.key, version: asked, range });
    };
    let correlation = i32::from_be_bytes([head[4], head[5], head[6], head[7]]);
    let is_flexible = api.key.request_header_version(version) >= 2;
    let (client_id, length) = layout::client_id(&frame[HEAD_BYTES..], is_flexible)
        .map_err(|error| RequestError::Header(error.to_string()))?;
    let client_id = client_id.map(|id| {
        let text = StrBytes::from_utf8(frame.slice_ref(id));
        text.unwrap_or_else(|_| StrBytes::from_string(String::from_utf8_lossy(id).into_owned()))
    });
    frame.advance(HEAD_BYTES + length);
    api.check(version, &frame).map_err(|reason| RequestError::Malformed {
        api: api.key,
        version,
        reason,
    })?;
    let (is_served, body) = (true, frame);
    Ok(Request { api, version, is_served, correlation, client_id, body, wire_bytes })
}

/// An encoded response, its prefix included. Fails for a version that `M` does not have.
pub fn encode_response<M: Encodable + HeaderVersion>(
    response: &M,
    version: i16,
    correlation: i32,
) -> Result<Bytes, String> {
    let mut out = begin_response(M::header_version(version), correlation);
    response.encode(&mut out, version).map_err(|error| error.to_string())?;
    let length = out.len();
    end_response(&mut out, length)?;
    Ok(out.freeze())
}

/// As [`encode_response`], in every version that `api` serves.
pub fn encode_served_response<M: Encodable + HeaderVersion + Message>(
    api: &Api,
    response: &M,
    version: i16,
    correlation: i32,
) -> Result<Bytes, String> {
    let known = nearest::<M>(version);
    if known == version {
        return encode_response(response, version, correlation);
    }
    let mut body = BytesMut::new();
    response.encode(&mut body, known).map_err(|error| error.to_string())?;
    let body = api.response_in(known, version, &body).map_err(|error| error.to_string())?;
    let mut out = begin_response(M::header_version(version), correlation);
    out.put_slice(&body);
    let length = out.len();
    end_response(&mut out, length)?;
    Ok(out.freeze())
}

/// Room for the prefix, and the header.
fn begin_response(header_version: i16, correlation: i32) -> BytesMut {
    let mut out = BytesMut::with_capacity(256);
    out.put_i32(0);
    out.put_i32(correlation);
    if header_version >= 1 {
        // No tagged fields.
        out.put_u8(0);
    }
    out
}

/// Puts the length of a response that takes `wire_bytes` in all into its prefix.
fn end_response(out: &mut BytesMut, wire_bytes: usize) -> Result<(), String> {
    let length = i32::try_from(wire_bytes - PREFIX_BYTES);
    let length = length.map_err(|_too_long| format!("a response of {wire_bytes} bytes"))?;
    out[..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

#[cfg(test)]
mod tests;
