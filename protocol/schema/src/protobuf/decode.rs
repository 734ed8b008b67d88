//! A valid Protobuf payload to JSON. Validation has already bounded its nesting.

use std::collections::BTreeMap;

use prost::encoding::WireType;
use prost_reflect::prost_types::field_descriptor_proto::Type;

use super::{
    Protobuf,
    indexes::Located,
    table::{Field, Form, Message, Table},
    validate::{take_tag, take_value},
};
use crate::{
    SchemaError,
    budget::Budget,
    scalar::{self, NANOS_PER_SECOND, Output, take_varint, unzigzag, utf8},
};

/// Fields may come in any order, so their places are collected before they are printed.
const OCCURRENCES_MAX: usize = 1_000_000;

impl Protobuf {
    /// The JSON, and a warning if the record may be another message with other JSON.
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<(String, Option<String>), SchemaError> {
        let Located { message, bytes, rival } = self.locate(payload)?;
        let json = self.to_json(message, bytes)?;
        let rival = rival.filter(|it| self.to_json(it, bytes).is_ok_and(|other| other != json));
        let warning = rival.map(|rival| {
            format!(
                "it is shown as `{}`, but is `{}` if its writer does not count map entries in \
                 message indexes; declare nested messages before map fields",
                message.name, rival.name
            )
        });
        Ok((json, warning))
    }

    fn to_json(&self, message: &Message, bytes: &[u8]) -> Result<String, SchemaError> {
        let mut decoder = Decoder {
            table: &self.table,
            output: Output::for_payload(bytes.len()),
            budget: Budget::new(OCCURRENCES_MAX, "the payload has too many fields to display"),
        };
        decoder.message(message, &[Occurrence { number: 0, is_packed: false, bytes }])?;
        Ok(decoder.output.text)
    }
}

#[derive(Clone, Copy)]
struct Occurrence<'a> {
    number: u32,
    is_packed: bool,
    bytes: &'a [u8],
}

struct Decoder<'a> {
    table: &'a Table,
    output: Output,
    budget: Budget,
}

impl Decoder<'_> {
    /// The known fields of a message that may be written in several parts, by number. Of a oneof,
    /// only the member that was set last is kept.
    fn collect<'b>(
        &mut self,
        message: &Message,
        parts: &[Occurrence<'b>],
    ) -> Result<Vec<Occurrence<'b>>, SchemaError> {
        let (mut found, mut winners) = (Vec::new(), BTreeMap::new());
        for mut input in parts.iter().map(|part| part.bytes) {
            while !input.is_empty() {
                let (number, wire_type) = take_tag(&mut input)?;
                let bytes = take_value(&mut input, number, wire_type, 0)?;
                let Some(field) = message.field(number) else { continue };
                self.budget.spend(1)?;
                if let Some(oneof) = field.oneof {
                    let winner = winners.entry(oneof).or_insert((number, found.len()));
                    if winner.0 != number {
                        *winner = (number, found.len());
                    }
                }
                let is_packed = field.is_packable() && wire_type == WireType::LengthDelimited;
                found.push(Occurrence { number, is_packed, bytes });
            }
        }
        let mut position = 0;
        found.retain(|it| {
            position += 1;
            let winner = message.field(it.number).and_then(|field| winners.get(&field.oneof?));
            winner.is_none_or(|(_, since)| position > *since)
        });
        found.sort_by_key(|it| it.number);
        Ok(found)
    }

    fn message(&mut self, message: &Message, parts: &[Occurrence<'_>]) -> Result<(), SchemaError> {
        let found = self.collect(message, parts)?;
        match (message.form, found.first().and_then(|first| message.field(first.number))) {
            (Form::Wrapper, _) => return self.field(&message.fields[0], &found),
            (Form::Value, Some(field)) if field.kind != Type::Enum => {
                return self.field(field, &found);
            }
            (Form::Value, _) => {
                self.output.plain("null");
                return Ok(());
            }
            (Form::Timestamp | Form::Duration, _) => {
                if let Some(text) = format_time(message.form, &found) {
                    return self.output.string(&text);
                }
            }
            _ => {}
        }
        self.output.text.push('{');
        for run in found.chunk_by(|left, right| left.number == right.number) {
            if let Some(field) = message.field(run[0].number) {
                self.output.key(&field.name)?;
                self.field(field, run)?;
            }
        }
        self.output.text.push('}');
        Ok(())
    }

    fn field(&mut self, field: &Field, run: &[Occurrence<'_>]) -> Result<(), SchemaError> {
        if let Some((key, value)) = self.table.entry_of(field) {
            return self.map(&self.table.messages[field.target], key, value, run);
        }
        if !field.is_repeated() {
            return self.single(field, run);
        }
        self.output.text.push('[');
        for occurrence in run {
            let mut input = occurrence.bytes;
            while occurrence.is_packed && !input.is_empty() {
                self.output.separate()?;
                self.scalar(field, take_value(&mut input, field.number, field.wire_type(), 0)?)?;
            }
            if !occurrence.is_packed {
                self.output.separate()?;
                self.single(field, &[*occurrence])?;
            }
        }
        self.output.text.push(']');
        Ok(())
    }

    /// In the order of the keys, each with its last value.
    fn map(
        &mut self,
        entry: &Message,
        key: &Field,
        value: &Field,
        run: &[Occurrence<'_>],
    ) -> Result<(), SchemaError> {
        let mut entries = BTreeMap::new();
        for occurrence in run {
            let mut found = self.collect(entry, &[*occurrence])?;
            let values = found.split_off(found.partition_point(|it| it.number == key.number));
            let start = self.output.text.len();
            self.single(key, &found)?;
            entries.insert(self.output.text.split_off(start), values);
        }
        self.output.text.push('{');
        for (text, values) in entries {
            self.output.separate()?;
            let quote = if key.kind == Type::String { "" } else { "\"" };
            self.output.plain(format_args!("{quote}{text}{quote}:"));
            self.single(value, &values)?;
        }
        self.output.text.push('}');
        Ok(())
    }

    /// Messages merge, and of scalars the last counts. None gives the type's zero.
    fn single(&mut self, field: &Field, run: &[Occurrence<'_>]) -> Result<(), SchemaError> {
        match self.table.message_of(field) {
            Some(message) => self.message(message, run),
            None => self.scalar(field, run.last().map_or(&[], |last| last.bytes)),
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "Protobuf truncates to the field's width")]
    fn scalar(&mut self, field: &Field, mut bytes: &[u8]) -> Result<(), SchemaError> {
        let output = &mut self.output;
        let bits = match field.wire_type() {
            WireType::LengthDelimited if field.kind == Type::Bytes => return output.bytes(bytes),
            WireType::LengthDelimited => return output.string(utf8(bytes)?),
            WireType::Varint if !bytes.is_empty() => take_varint(&mut bytes)?,
            _ => bytes.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte)),
        };
        match field.kind {
            Type::Double => output.float(f64::from_bits(bits)),
            Type::Float => output.float(f32::from_bits(bits as u32)),
            Type::Bool => output.plain(bits != 0),
            Type::Int32 | Type::Sfixed32 => output.plain(bits as i32),
            Type::Int64 | Type::Sfixed64 => output.plain(bits.cast_signed()),
            Type::Uint32 | Type::Fixed32 => output.plain(bits as u32),
            Type::Sint32 => output.plain(unzigzag((bits as u32).into())),
            Type::Sint64 => output.plain(unzigzag(bits)),
            Type::Enum => match self.table.enums[field.target].names.get(&(bits as i32)) {
                Some(name) => output.string(name)?,
                None => output.plain(bits as i32),
            },
            _ => output.plain(bits),
        }
        Ok(())
    }
}

/// `None` for a value out of range, which is shown as an object.
fn format_time(form: Form, found: &[Occurrence<'_>]) -> Option<String> {
    let [seconds, nanos] = [1, 2].map(|number| {
        let mut bytes = found.iter().rfind(|it| it.number == number).map_or(&[][..], |it| it.bytes);
        i128::from(take_varint(&mut bytes).unwrap_or(0).cast_signed())
    });
    let total = seconds * NANOS_PER_SECOND + nanos;
    if form == Form::Timestamp {
        let is_valid = (0..NANOS_PER_SECOND).contains(&nanos);
        return scalar::datetime(total).filter(|_| is_valid).map(|utc| format!("{utc}Z"));
    }
    (total % NANOS_PER_SECOND == nanos).then(|| {
        let sign = if total < 0 { "-" } else { "" };
        let digits = format!("{sign}{}.{:09}", seconds.abs(), nanos.abs());
        format!("{}s", digits.trim_end_matches('0').trim_end_matches('.'))
    })
}
