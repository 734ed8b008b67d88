//! The messages and enums that a file can reach, reduced to what records and checks need.

use std::collections::BTreeMap;

use prost::encoding::WireType;
use prost_reflect::{
    EnumDescriptor, Kind, MessageDescriptor,
    prost_types::{
        FieldDescriptorProto,
        field_descriptor_proto::{Label, Type},
    },
};

use super::indexes::stands_for;

pub(super) type MessageId = usize;

#[derive(Default)]
pub(super) struct Table {
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
}

pub(super) struct Message {
    pub(super) name: String,
    /// With the known extensions, in the order of their numbers.
    pub(super) fields: Vec<Field>,
    /// Positions in `fields`, by name and by JSON name.
    pub(super) by_name: BTreeMap<String, usize>,
    /// Field numbers, in ascending order.
    pub(super) required: Vec<u32>,
    pub(super) oneofs: Vec<String>,
    pub(super) nested: Vec<MessageId>,
    /// The path to it within the file. Empty for an imported message.
    pub(super) indexes: Vec<usize>,
    pub(super) form: Form,
}

/// How a message appears in JSON.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Form {
    Object,
    /// Or its placeholder. Neither is the message of a record.
    MapEntry,
    Timestamp,
    Duration,
    /// As its only field: the wrappers, `Struct` and `ListValue`.
    Wrapper,
    /// `google.protobuf.Value`, as whichever field is set.
    Value,
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) number: u32,
    pub(super) kind: Type,
    /// An index into the table's messages or enums, if `kind` is one of those.
    pub(super) target: usize,
    pub(super) label: Label,
    pub(super) is_packed: bool,
    pub(super) has_presence: bool,
    pub(super) oneof: Option<usize>,
}

pub(super) struct Enum {
    pub(super) names: BTreeMap<i32, String>,
    pub(super) numbers: BTreeMap<String, i32>,
}

impl Table {
    /// The first messages of the table are `roots`. Also returns all messages by name.
    pub(super) fn new(
        roots: impl IntoIterator<Item = MessageDescriptor>,
    ) -> (Self, BTreeMap<String, MessageId>) {
        let mut builder = Builder::default();
        let roots: Vec<_> = roots.into_iter().map(|root| builder.message_id(root)).collect();
        while let Some(next) = builder.found.get(builder.table.messages.len()).cloned() {
            let message = builder.message(&next);
            builder.table.messages.push(message);
        }
        let mut pending: Vec<_> = roots.into_iter().map(|id| (id, vec![id])).collect();
        while let Some((id, indexes)) = pending.pop() {
            let message = &mut builder.table.messages[id];
            let nested = message.nested.iter().enumerate();
            pending.extend(nested.map(|(index, id)| (*id, [&indexes[..], &[index]].concat())));
            message.indexes = indexes;
        }
        (builder.table, builder.message_ids)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let names =
            |map: &BTreeMap<String, _>| map.keys().map(|it| 2 * it.len() + 150).sum::<usize>();
        let messages = self.messages.iter().map(|it| 600 + 2 * it.name.len() + names(&it.by_name));
        let values = self.enums.iter().flat_map(|it| it.numbers.keys());
        messages.sum::<usize>() + values.map(|it| 2 * it.len() + 150).sum::<usize>()
    }

    /// The type of a message or group field.
    pub(super) fn message_of(&self, field: &Field) -> Option<&Message> {
        matches!(field.kind, Type::Message | Type::Group).then(|| &self.messages[field.target])
    }

    /// The key and the value of a map field.
    pub(super) fn entry_of(&self, field: &Field) -> Option<(&Field, &Field)> {
        match self.message_of(field).filter(|it| it.form == Form::MapEntry)?.fields.as_slice() {
            [key, value] => Some((key, value)),
            _ => None,
        }
    }
}

impl Message {
    pub(super) fn position(&self, number: u32) -> Option<usize> {
        self.fields.binary_search_by_key(&number, |field| field.number).ok()
    }

    pub(super) fn field(&self, number: u32) -> Option<&Field> {
        self.position(number).map(|position| &self.fields[position])
    }
}

impl Field {
    pub(super) fn is_repeated(&self) -> bool {
        self.label == Label::Repeated
    }

    pub(super) fn is_packable(&self) -> bool {
        !matches!(self.kind, Type::String | Type::Bytes | Type::Message | Type::Group)
    }

    pub(super) fn wire_type(&self) -> WireType {
        match self.kind {
            Type::Double | Type::Fixed64 | Type::Sfixed64 => WireType::SixtyFourBit,
            Type::Float | Type::Fixed32 | Type::Sfixed32 => WireType::ThirtyTwoBit,
            Type::String | Type::Bytes | Type::Message => WireType::LengthDelimited,
            Type::Group => WireType::StartGroup,
            _ => WireType::Varint,
        }
    }

    pub(super) fn type_name(&self) -> String {
        self.kind.as_str_name().trim_start_matches("TYPE_").to_lowercase()
    }
}

#[derive(Default)]
struct Builder {
    table: Table,
    /// Every message that has an id. Those beyond the table's are still to be converted.
    found: Vec<MessageDescriptor>,
    message_ids: BTreeMap<String, MessageId>,
    enum_ids: BTreeMap<String, usize>,
}

impl Builder {
    fn message_id(&mut self, message: MessageDescriptor) -> MessageId {
        *self.message_ids.entry(message.full_name().to_owned()).or_insert_with(|| {
            self.found.push(message);
            self.found.len() - 1
        })
    }

    fn enum_id(&mut self, enumeration: &EnumDescriptor) -> usize {
        *self.enum_ids.entry(enumeration.full_name().to_owned()).or_insert_with(|| {
            // Of aliases, the first names the number.
            let values = enumeration.enum_descriptor_proto().value.iter().rev();
            self.table.enums.push(Enum {
                names: values.clone().map(|it| (it.number(), it.name().to_owned())).collect(),
                numbers: values.map(|it| (it.name().to_owned(), it.number())).collect(),
            });
            self.table.enums.len() - 1
        })
    }

    fn message(&mut self, message: &MessageDescriptor) -> Message {
        let mut fields = Vec::new();
        for it in message.fields() {
            let field = self.field(it.field_descriptor_proto(), it.kind(), it.is_packed());
            fields.push(Field { has_presence: it.supports_presence(), ..field });
        }
        for it in message.extensions() {
            let field = self.field(it.field_descriptor_proto(), it.kind(), it.is_packed());
            fields.push(Field { name: format!("[{}]", it.full_name()), ..field });
        }
        fields.sort_by_key(|field| field.number);
        fields.dedup_by_key(|field| field.number);
        let mut by_name = BTreeMap::new();
        for (position, field) in fields.iter().enumerate() {
            by_name.insert(field.name.clone(), position);
            if let Some(declared) = message.get_field(field.number) {
                by_name.entry(declared.json_name().to_owned()).or_insert(position);
            }
        }
        let required = fields.iter().filter(|field| field.label == Label::Required);
        Message {
            name: message.full_name().to_owned(),
            required: required.map(|field| field.number).collect(),
            fields,
            by_name,
            oneofs: message.oneofs().map(|oneof| oneof.name().to_owned()).collect(),
            nested: message.child_messages().map(|nested| self.message_id(nested)).collect(),
            indexes: Vec::new(),
            form: form(message),
        }
    }

    fn field(&mut self, proto: &FieldDescriptorProto, kind: Kind, is_packed: bool) -> Field {
        let (kind, target) = match (kind, proto.r#type()) {
            (Kind::Message(group), Type::Group) => (Type::Group, self.message_id(group)),
            (Kind::Message(message), _) => (Type::Message, self.message_id(message)),
            (Kind::Enum(enumeration), _) => (Type::Enum, self.enum_id(&enumeration)),
            (_, scalar) => (scalar, 0),
        };
        let oneof = proto.oneof_index.filter(|_| !proto.proto3_optional());
        Field {
            name: proto.name().to_owned(),
            number: proto.number().cast_unsigned(),
            kind,
            target,
            label: proto.label(),
            is_packed,
            has_presence: true,
            oneof: oneof.and_then(|index| index.try_into().ok()),
        }
    }
}

/// Goes by the file too: these are always the built-in ones, so their fields are known.
fn form(message: &MessageDescriptor) -> Form {
    match (message.parent_file().name(), message.name()) {
        _ if message.is_map_entry() || stands_for(message).is_some() => Form::MapEntry,
        ("google/protobuf/timestamp.proto", _) => Form::Timestamp,
        ("google/protobuf/duration.proto", _) => Form::Duration,
        ("google/protobuf/struct.proto", "Value") => Form::Value,
        ("google/protobuf/struct.proto" | "google/protobuf/wrappers.proto", _) => Form::Wrapper,
        _ => Form::Object,
    }
}
