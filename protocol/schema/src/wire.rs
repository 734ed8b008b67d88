//! How a record names its schema: a prefix of the key or value, or a header.

use std::fmt;

use md5::{Digest, Md5};

pub const KEY_HEADER: &str = "__key_schema_id";
pub const VALUE_HEADER: &str = "__value_schema_id";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    Id(u32),
    Guid([u8; 16]),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(formatter),
            Self::Guid(guid) => formatter.pad(&format_guid(guid)),
        }
    }
}

/// The schema's id and the payload. `header` is the value of [`KEY_HEADER`] or [`VALUE_HEADER`].
/// If present it decides, as it does for clients: a malformed one gives `None`.
///
/// Protobuf's message indexes in a header are not part of the result: see [`header_indexes`].
#[inline]
pub fn split<'a>(bytes: &'a [u8], header: Option<&[u8]>) -> Option<(SchemaId, &'a [u8])> {
    match header {
        Some(header) => split_prefix(header).map(|(id, _)| (id, bytes)),
        None => split_prefix(bytes),
    }
}

/// What follows the id in a header: Protobuf's message indexes, and nothing for other formats.
/// Put them in front of the payload before decoding or validating it.
pub fn header_indexes(header: &[u8]) -> &[u8] {
    split_prefix(header).map_or(&[], |(_, indexes)| indexes)
}

#[inline]
fn split_prefix(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    match bytes.split_first()? {
        (0, rest) => {
            rest.split_first_chunk().map(|(id, rest)| (SchemaId::Id(u32::from_be_bytes(*id)), rest))
        }
        (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (SchemaId::Guid(*guid), rest)),
        _ => None,
    }
}

/// A payload with the prefix that names schema `id`.
pub fn frame(id: u32, payload: &[u8]) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes(), payload].concat()
}

/// The GUID of stored text. A reference is its name, subject and version. `extra` is the JSON of
/// the metadata and the rules, if present.
pub fn guid<'a>(
    text: &str,
    references: impl IntoIterator<Item = (&'a str, &'a str, i32)>,
    extra: &[&str],
) -> [u8; 16] {
    let mut digest = Md5::new_with_prefix(text);
    for (name, subject, version) in references {
        digest.update(name);
        digest.update(subject);
        digest.update(version.to_be_bytes());
    }
    for json in extra {
        digest.update(json);
    }
    digest.finalize().into()
}

/// In the form of a UUID.
pub fn format_guid(guid: &[u8; 16]) -> String {
    let mut text = format!("{:032x}", u128::from_be_bytes(*guid));
    for at in [8, 13, 18, 23] {
        text.insert(at, '-');
    }
    text
}

pub fn parse_guid(text: &str) -> Option<[u8; 16]> {
    let is_in_place = |(at, byte): (usize, u8)| match at {
        8 | 13 | 18 | 23 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    if text.len() != 36 || !text.bytes().enumerate().all(is_in_place) {
        return None;
    }
    u128::from_str_radix(&text.replace('-', ""), 16).ok().map(u128::to_be_bytes)
}
