//! Protobuf's wire format: a walk over a payload that keeps nothing.

use prost::encoding::WireType;
use prost_reflect::prost_types::field_descriptor_proto::Type;

use super::{
    Protobuf,
    table::{Field, Message, Table},
};
use crate::{
    SchemaError,
    budget::Budget,
    error::invalid_data,
    limits,
    scalar::{take, take_varint, utf8},
};

impl Protobuf {
    pub(crate) fn validate(&self, payload: &[u8]) -> Result<(), SchemaError> {
        self.locate(payload).map(drop)
    }
}

pub(super) struct Validator<'a> {
    table: &'a Table,
    pub(super) budget: Budget,
    pub(super) has_unknown_fields: bool,
}

impl<'a> Validator<'a> {
    pub(super) fn new(table: &'a Table, budget: Budget) -> Self {
        Self { table, budget, has_unknown_fields: false }
    }

    pub(super) fn payload(
        &mut self,
        message: &Message,
        mut bytes: &[u8],
    ) -> Result<(), SchemaError> {
        self.message(message, &mut bytes, None, 0)
    }

    /// Reads to the end of `input`, or to the end of the group with that number.
    fn message(
        &mut self,
        message: &Message,
        input: &mut &[u8],
        group: Option<u32>,
        depth: usize,
    ) -> Result<(), SchemaError> {
        limits::check_data_nesting(depth)?;
        self.budget.spend(message.required.len() / 8)?;
        let mut is_present = vec![false; message.required.len()];
        while !input.is_empty() || group.is_some() {
            self.budget.spend(1)?;
            let (number, wire_type) = take_tag(input)?;
            if wire_type == WireType::EndGroup && group == Some(number) {
                break;
            }
            if let Some(field) = message.field(number) {
                self.field(field, wire_type, input, depth).map_err(|it| it.inside(&field.name))?;
            } else {
                self.has_unknown_fields = true;
                take_value(input, number, wire_type, depth)?;
            }
            if let Ok(position) = message.required.binary_search(&number) {
                is_present[position] = true;
            }
        }
        is_present.iter().position(|is_present| !is_present).map_or(Ok(()), |position| {
            let name = message.field(message.required[position]).map_or("", |field| &field.name);
            Err(invalid_data!("the required field `{name}` is missing; set it"))
        })
    }

    fn field(
        &mut self,
        field: &Field,
        wire_type: WireType,
        input: &mut &[u8],
        depth: usize,
    ) -> Result<(), SchemaError> {
        let is_packed =
            wire_type == WireType::LengthDelimited && field.is_repeated() && field.is_packable();
        if wire_type != field.wire_type() && !is_packed {
            return Err(invalid_data!(
                "the value is no {}; check that it was written with this schema",
                field.type_name()
            ));
        }
        let message = self.table.message_of(field);
        if let (Some(group), Type::Group) = (message, field.kind) {
            return self.message(group, input, Some(field.number), depth + 1);
        }
        let mut bytes = take_value(input, field.number, wire_type, depth)?;
        if let Some(message) = message {
            return self.message(message, &mut bytes, None, depth + 1);
        }
        while is_packed && !bytes.is_empty() {
            self.budget.spend(1)?;
            take_value(&mut bytes, field.number, field.wire_type(), depth)?;
        }
        if field.kind == Type::String { utf8(bytes).map(drop) } else { Ok(()) }
    }
}

#[inline]
pub(super) fn take_tag(input: &mut &[u8]) -> Result<(u32, WireType), SchemaError> {
    let tag = take_varint(input)?;
    match (u32::try_from(tag).map(|tag| tag >> 3), WireType::try_from(tag & 7)) {
        (Ok(number @ 1..), Ok(wire_type)) => Ok((number, wire_type)),
        _ => {
            Err(invalid_data!("{tag} is no field tag; check that it was written with this schema"))
        }
    }
}

/// The bytes of one value, without its length or its group's end.
#[inline]
pub(super) fn take_value<'a>(
    input: &mut &'a [u8],
    number: u32,
    wire_type: WireType,
    depth: usize,
) -> Result<&'a [u8], SchemaError> {
    let start = *input;
    match wire_type {
        WireType::Varint => take_varint(input).map(|_| &start[..start.len() - input.len()]),
        WireType::SixtyFourBit => take(input, 8),
        WireType::ThirtyTwoBit => take(input, 4),
        WireType::LengthDelimited => take_varint(input).and_then(|length| take(input, length)),
        WireType::StartGroup => loop {
            limits::check_data_nesting(depth)?;
            let length = start.len() - input.len();
            match take_tag(input)? {
                (end, WireType::EndGroup) if end == number => break Ok(&start[..length]),
                (inner, wire_type) => take_value(input, inner, wire_type, depth + 1)?,
            };
        },
        WireType::EndGroup => Err(invalid_data!("the group {number} ends without having begun")),
    }
}
