//! JSON to a Protobuf payload.

use std::collections::BTreeMap;

use prost::encoding::{WireType, encode_key};
use prost_reflect::prost_types::field_descriptor_proto::Type;

use super::{
    Protobuf,
    indexes::encode_indexes,
    table::{Field, Form, Message, Table},
};
use crate::{
    SchemaError,
    cells::CellType,
    error::invalid_data,
    json::Json,
    limits,
    scalar::{self, NANOS_PER_SECOND, integer, put_varint, put_zigzag},
};

type Encoded = Result<Vec<u8>, SchemaError>;

impl Protobuf {
    pub(crate) fn encode(&self, json: &str, message: Option<&str>) -> Encoded {
        let message = self.find_message(message)?;
        let mut payload = encode_indexes(message);
        payload.extend(self.table.encode_message(message, &Json::parse_data(json)?, 0)?);
        Ok(payload)
    }

    /// The fields of a message, under their own and their JSON names.
    pub(crate) fn field_names(&self, message: Option<&str>) -> Vec<&str> {
        let Ok(message) = self.find_message(message) else { return Vec::new() };
        message.by_name.keys().map(String::as_str).collect()
    }

    /// What the field with this name takes. Null leaves it unset.
    pub(crate) fn cell_types(&self, message: Option<&str>, column: &str) -> Vec<CellType> {
        let Ok(message) = self.find_message(message) else { return Vec::new() };
        let Some(field) = message.by_name.get(column).map(|at| &message.fields[*at]) else {
            return Vec::new();
        };
        let unset = (!message.required.contains(&field.number)).then_some(CellType::Null);
        self.table.cell_types(field).iter().copied().chain(unset).collect()
    }
}

impl Table {
    fn cell_types(&self, field: &Field) -> &'static [CellType] {
        if field.is_repeated() {
            return &[CellType::Structure];
        }
        match (self.message_of(field), field.kind) {
            (Some(message), _) => match message.form {
                Form::Wrapper => self.cell_types(&message.fields[0]),
                Form::Timestamp | Form::Duration => &[CellType::Word],
                Form::Value => &[CellType::Text],
                Form::Object | Form::MapEntry => &[CellType::Structure],
            },
            (None, Type::String | Type::Bytes) => &[CellType::Text],
            (None, Type::Bool) => &[CellType::Boolean],
            (None, Type::Enum) => &[CellType::Word, CellType::Integer],
            (None, Type::Double | Type::Float) => &[CellType::Number],
            (None, _) => &[CellType::Integer],
        }
    }

    fn encode_message(&self, message: &Message, value: &Json, depth: usize) -> Encoded {
        limits::check_data_nesting(depth)?;
        let mut output = Vec::new();
        match (message.form, value) {
            (Form::Wrapper, _) => self.put_field(&mut output, &message.fields[0], value, depth)?,
            (Form::Value, _) => {
                let (position, value) = match value {
                    Json::Null => (0, &Json::Number("0".to_owned())),
                    Json::Number(_) => (1, value),
                    Json::String(_) => (2, value),
                    Json::Bool(_) => (3, value),
                    Json::Object(_) => (4, value),
                    Json::Array(_) => (5, value),
                };
                self.put_field(&mut output, &message.fields[position], value, depth)?;
            }
            (Form::Timestamp | Form::Duration, Json::String(text)) => {
                let expected = "a time like \"2026-01-31T12:30:00Z\" or a duration like \"1.5s\"";
                let parts =
                    parse_time(message.form, text).ok_or_else(|| value.mismatch(expected))?;
                for (number, part) in (1..).zip(parts).filter(|(_, part)| *part != 0) {
                    encode_key(number, WireType::Varint, &mut output);
                    put_varint(&mut output, part.cast_unsigned());
                }
            }
            (_, Json::Object(members)) => {
                for (field, value) in self.assign(message, members)?.into_values() {
                    let put = self.put_field(&mut output, field, value, depth);
                    put.map_err(|error| error.inside(&field.name))?;
                }
            }
            _ => return Err(value.mismatch(format_args!("an object for `{}`", message.name))),
        }
        Ok(output)
    }

    /// The fields that are set, by number. Null leaves a field unset.
    fn assign<'a>(
        &self,
        message: &'a Message,
        members: &'a [(String, Json)],
    ) -> Result<BTreeMap<u32, (&'a Field, &'a Json)>, SchemaError> {
        let (mut assigned, mut oneofs) = (BTreeMap::new(), BTreeMap::new());
        for (key, value) in members {
            let field = message.by_name.get(key).map(|position| &message.fields[*position]);
            let field = field.ok_or_else(|| {
                invalid_data!("`{}` has no field `{key}`; rename or remove it", message.name)
            })?;
            let holds_null = self.message_of(field).is_some_and(|it| it.form == Form::Value);
            if *value == Json::Null && (field.is_repeated() || !holds_null) {
                continue;
            }
            if let Some(other) = field.oneof.and_then(|oneof| oneofs.insert(oneof, key)) {
                return Err(invalid_data!("`{other}` and `{key}` share a oneof; set only one"));
            }
            if assigned.insert(field.number, (field, value)).is_some() {
                return Err(invalid_data!("`{}` is set under two names; remove one", field.name));
            }
        }
        let missing = message.required.iter().find(|number| !assigned.contains_key(number));
        match missing.and_then(|number| message.field(*number)) {
            Some(field) => {
                Err(invalid_data!("the required field `{}` is missing; set it", field.name))
            }
            None => Ok(assigned),
        }
    }

    fn put_field(
        &self,
        output: &mut Vec<u8>,
        field: &Field,
        value: &Json,
        depth: usize,
    ) -> Result<(), SchemaError> {
        if let Some((key_field, value_field)) = self.entry_of(field) {
            let Json::Object(members) = value else { return Err(value.mismatch("an object")) };
            for (text, value) in members {
                let key = match (key_field.kind, text.parse()) {
                    (Type::Bool, Ok(key)) => Json::Bool(key),
                    _ => Json::String(text.clone()),
                };
                let mut entry = Vec::new();
                for (field, value) in [(key_field, &key), (value_field, value)] {
                    let bytes = self.encode_value(field, value, depth + 1);
                    put_tagged(
                        &mut entry,
                        field,
                        field.wire_type(),
                        &bytes.map_err(|it| it.inside(text))?,
                    );
                }
                put_tagged(output, field, WireType::LengthDelimited, &entry);
            }
        } else if field.is_repeated() {
            let mut packed = Vec::new();
            let items = value.as_array().ok_or_else(|| value.mismatch("an array"))?;
            for (index, item) in items.iter().enumerate() {
                let bytes = self.encode_value(field, item, depth).map_err(|it| it.inside(index))?;
                if field.is_packed && field.is_packable() {
                    packed.extend(bytes);
                } else {
                    put_tagged(output, field, field.wire_type(), &bytes);
                }
            }
            if !packed.is_empty() {
                put_tagged(output, field, WireType::LengthDelimited, &packed);
            }
        } else {
            let bytes = self.encode_value(field, value, depth)?;
            let is_zero = bytes.iter().all(|byte| *byte == 0 && field.is_packable());
            if field.has_presence || !is_zero {
                put_tagged(output, field, field.wire_type(), &bytes);
            }
        }
        Ok(())
    }

    /// Without its tag or length.
    fn encode_value(&self, field: &Field, value: &Json, depth: usize) -> Encoded {
        match self.message_of(field) {
            Some(message) => self.encode_message(message, value, depth + 1),
            None => self.encode_scalar(field, value),
        }
    }

    fn encode_scalar(&self, field: &Field, value: &Json) -> Encoded {
        let mut bytes = Vec::new();
        let int32 = || integer::<i32>(value, "a signed 32-bit number");
        let int64 = || integer::<i64>(value, "a signed 64-bit number");
        let uint32 = || integer::<u32>(value, "an unsigned 32-bit number");
        let uint64 = || integer::<u64>(value, "an unsigned 64-bit number");
        match (field.kind, value) {
            (Type::Double, _) => bytes.extend(scalar::float::<f64>(value)?.to_le_bytes()),
            (Type::Float, _) => bytes.extend(scalar::float::<f32>(value)?.to_le_bytes()),
            (Type::Fixed32, _) => bytes.extend(uint32()?.to_le_bytes()),
            (Type::Fixed64, _) => bytes.extend(uint64()?.to_le_bytes()),
            (Type::Sfixed32, _) => bytes.extend(int32()?.to_le_bytes()),
            (Type::Sfixed64, _) => bytes.extend(int64()?.to_le_bytes()),
            (Type::Int32, _) | (Type::Enum, Json::Number(_)) => {
                put_varint(&mut bytes, i64::from(int32()?).cast_unsigned());
            }
            (Type::Int64, _) => put_varint(&mut bytes, int64()?.cast_unsigned()),
            (Type::Uint32, _) => put_varint(&mut bytes, uint32()?.into()),
            (Type::Uint64, _) => put_varint(&mut bytes, uint64()?),
            (Type::Sint32, _) => put_zigzag(&mut bytes, int32()?.into()),
            (Type::Sint64, _) => put_zigzag(&mut bytes, int64()?),
            (Type::Bool, Json::Bool(value)) => bytes.push(u8::from(*value)),
            (Type::String, Json::String(text)) => bytes.extend(text.as_bytes()),
            (Type::Bytes, _) => bytes = scalar::bytes(value)?,
            (Type::Enum, Json::String(name)) => {
                let number = self.enums[field.target].numbers.get(name);
                let number = number.ok_or_else(|| value.mismatch("a value of the enum"))?;
                put_varint(&mut bytes, i64::from(*number).cast_unsigned());
            }
            _ => return Err(value.mismatch(format_args!("`{}`", field.type_name()))),
        }
        Ok(bytes)
    }
}

fn put_tagged(output: &mut Vec<u8>, field: &Field, wire_type: WireType, bytes: &[u8]) {
    encode_key(field.number, wire_type, output);
    if wire_type == WireType::LengthDelimited {
        put_varint(output, bytes.len() as u64);
    }
    output.extend(bytes);
    if wire_type == WireType::StartGroup {
        encode_key(field.number, WireType::EndGroup, output);
    }
}

/// Seconds and nanoseconds.
fn parse_time(form: Form, text: &str) -> Option<[i64; 2]> {
    let parts = if form == Form::Timestamp {
        let nanos = scalar::parse_instant(text)?;
        [nanos.div_euclid(NANOS_PER_SECOND), nanos.rem_euclid(NANOS_PER_SECOND)]
    } else {
        let number = text.strip_suffix('s').filter(|number| !number.is_empty())?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let nanos = format!("{whole}{fraction:0<9}").parse::<i128>().ok();
        let nanos = nanos.filter(|_| fraction.len() <= 9)?;
        [nanos / NANOS_PER_SECOND, nanos % NANOS_PER_SECOND]
    };
    Some([parts[0].try_into().ok()?, parts[1].try_into().ok()?])
}
