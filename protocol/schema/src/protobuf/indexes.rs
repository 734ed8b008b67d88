//! Message indexes, by which a record names its message.
//!
//! A map field implies a nested entry type. Writers that work from a descriptor count it, but Java's
//! reader counts the `message` declarations of the served text, and JavaScript skips entries. All
//! agree if entries come last. So the stored text moves them there, and leaves an empty placeholder
//! at each index that a writer has counted. See `docs/design/schema-registry.md`.

use base64::Engine;
use prost::encoding::{WireType, encode_key};
use prost_reflect::MessageDescriptor;

use super::{
    Counting, Protobuf,
    table::{Form, Message},
    validate::{Validator, take_tag, take_value},
};
use crate::{
    ErrorKind, SchemaError,
    budget::Budget,
    limits::{NESTING_MAX, SCHEMA_BYTES_MAX},
    scalar::{BASE64, put_count, put_varint, take_zigzag},
};

pub(super) const PLACEHOLDER_SUFFIX: &str = "_Placeholder";

/// The message whose index this one keeps, if it is a placeholder.
pub(super) fn stands_for(message: &MessageDescriptor) -> Option<MessageDescriptor> {
    let name = message.full_name().strip_suffix(PLACEHOLDER_SUFFIX)?;
    let proto = message.descriptor_proto();
    let is_empty =
        proto.field.is_empty() && proto.nested_type.is_empty() && proto.enum_type.is_empty();
    message.parent_message().filter(|_| is_empty)?.parent_pool().get_message_by_name(name)
}

pub(super) fn encode_indexes(message: &Message) -> Vec<u8> {
    let indexes = if message.indexes == [0] { &[][..] } else { &message.indexes };
    let mut bytes = Vec::new();
    put_count(&mut bytes, indexes.len());
    for index in indexes {
        put_count(&mut bytes, *index);
    }
    bytes
}

/// A valid payload.
pub(super) struct Located<'s, 'p> {
    pub(super) message: &'s Message,
    /// Without the indexes.
    pub(super) bytes: &'p [u8],
    /// Another message that the indexes can name, and that the bytes fit as well.
    pub(super) rival: Option<&'s Message>,
}

impl Protobuf {
    pub(super) fn locate<'p>(&self, payload: &'p [u8]) -> Result<Located<'_, 'p>, SchemaError> {
        let mut validator = Validator::new(&self.table, Budget::for_payload(payload.len()));
        // Returns whether the message declares all fields that the bytes have.
        let mut check = |(message, bytes): (&Message, &[u8])| {
            validator.has_unknown_fields = false;
            validator.payload(message, bytes).map(|()| !validator.has_unknown_fields)
        };
        let found = |(message, bytes), rival| Located { message, bytes, rival };
        let first = self.find_message(None)?;
        let counting = self.follow_indexes(payload, true);
        let skipping = self.follow_indexes(payload, false).filter(|(message, _)| {
            counting.is_none_or(|(counted, _)| !std::ptr::eq(*message, counted))
        });
        let counted = counting.map(|it| check(it).map(|is_exact| (it, is_exact)));
        let skipped = skipping.and_then(|it| Some((it, check(it).ok()?)));
        match (counted, skipped) {
            (Some(Err(error)), _) if error.kind() == ErrorKind::TooLarge => Err(error),
            (Some(Ok((it, is_exact))), Some((other, is_other_exact)))
                if is_exact == is_other_exact =>
            {
                Ok(found(it, Some(other.0)))
            }
            (Some(Ok((it, true))), _) | (Some(Ok((it, _))), None) | (_, Some((it, _))) => {
                Ok(found(it, None))
            }
            // Some clients write no indexes.
            (counted, None) => match check((first, payload)) {
                Ok(_) => Ok(found((first, payload), None)),
                Err(error) => Err(counted.and_then(Result::err).unwrap_or(error)),
            },
        }
    }

    fn follow_indexes<'a>(
        &self,
        mut payload: &'a [u8],
        counts_entries: bool,
    ) -> Option<(&Message, &'a [u8])> {
        let mut next = || usize::try_from(take_zigzag(&mut payload).ok()?).ok();
        let count = next().filter(|count| *count <= NESTING_MAX + 1)?;
        let first = if count == 0 { 0 } else { next()? };
        let mut message = &self.table.messages[*self.roots.get(first)?];
        for _ in 1..count {
            let mut nested = message.nested.iter().map(|id| &self.table.messages[*id]);
            message = if counts_entries {
                nested.nth(next()?)?
            } else {
                nested.filter(|it| it.form != Form::MapEntry).nth(next()?)?
            };
        }
        (message.form != Form::MapEntry).then_some((message, payload))
    }

    /// Warns if the schema is served with `map<K, V>` in front of the message or one of its parents.
    pub(crate) fn encoding_warning(&self, message: Option<&str>) -> Option<String> {
        let message =
            self.find_message(message).ok().filter(|_| self.counting == Counting::Unknown)?;
        let indexes = encode_indexes(message);
        let skipped = self.follow_indexes(&indexes, false).map(|(it, _)| &it.name);
        (skipped != Some(&message.name)).then(|| {
            format!(
                "Java and JavaScript consumers cannot recognize `{}`, because a map precedes it in \
                 this schema; register a version that declares nested messages before map fields",
                message.name
            )
        })
    }

    /// Whether every message that this file declares has the same indexes in the other.
    pub(super) fn has_indexes_of(&self, other: &Self) -> bool {
        let own = self.table.messages.iter().filter(|it| !it.indexes.is_empty());
        own.filter(|it| it.form != Form::MapEntry).all(|message| {
            let its = other.by_name.get(&message.name).map(|id| &other.table.messages[*id]);
            its.is_some_and(|its| its.indexes == message.indexes)
        })
    }
}

/// A descriptor in base64, with its map entries behind the other nested messages. That is the schema
/// of a writer that skips entries in its indexes. `None` if no index changes, or it is no descriptor.
pub fn with_map_entries_last(descriptor: &str) -> Option<String> {
    const MESSAGE_TYPE: u32 = 4;
    let text = Some(descriptor.trim()).filter(|text| text.len() <= SCHEMA_BYTES_MAX)?;
    let mut has_moved = false;
    let sorted = sort_messages(&BASE64.decode(text).ok()?, MESSAGE_TYPE, 0, &mut has_moved)?;
    has_moved.then(|| BASE64.encode(sorted))
}

/// Works on the encoded file or message, because decoding it would lose custom options. Its field
/// `list` holds the messages.
fn sort_messages(
    mut input: &[u8],
    list: u32,
    depth: usize,
    has_moved: &mut bool,
) -> Option<Vec<u8>> {
    const NESTED_TYPE: u32 = 3;
    const OPTIONS: u32 = 7;
    const MAP_ENTRY: u32 = 7;
    if depth > NESTING_MAX + 1 {
        return None;
    }
    let (mut output, mut entries) = (Vec::new(), Vec::<u8>::new());
    while !input.is_empty() {
        let start = input;
        let (number, value) = take_field(&mut input)?;
        let field = &start[..start.len() - input.len()];
        if number != list {
            output.extend(field);
        } else if find(value, OPTIONS).and_then(|it| find(it, MAP_ENTRY)) == Some(&[1]) {
            entries.extend(field);
        } else {
            *has_moved |= !entries.is_empty();
            let message = sort_messages(value, NESTED_TYPE, depth + 1, has_moved)?;
            encode_key(number, WireType::LengthDelimited, &mut output);
            put_varint(&mut output, message.len() as u64);
            output.extend(message);
        }
    }
    output.extend(entries);
    Some(output)
}

fn find(mut input: &[u8], wanted: u32) -> Option<&[u8]> {
    let mut fields = std::iter::from_fn(|| take_field(&mut input));
    fields.find(|(number, _)| *number == wanted).map(|(_, value)| value)
}

fn take_field<'a>(input: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, wire_type) = take_tag(input).ok()?;
    Some((number, take_value(input, number, wire_type, 0).ok()?))
}
