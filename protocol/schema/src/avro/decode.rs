//! Avro's binary encoding to JSON. Validation is the same walk without output.

use super::{Avro, Kind, Type, TypeId, encode::Encoder, split_name};
use crate::{
    SchemaError,
    budget::Budget,
    error::invalid_data,
    json::Quoted,
    limits,
    scalar::{Output, take, take_array, take_zigzag, utf8},
};

const SCANNED_BRANCHES_MAX: usize = 16;

impl Avro {
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, SchemaError> {
        self.walk::<true>(payload)
    }

    pub(crate) fn validate(&self, payload: &[u8]) -> Result<(), SchemaError> {
        self.walk::<false>(payload).map(drop)
    }

    fn walk<const PRINTS: bool>(&self, payload: &[u8]) -> Result<String, SchemaError> {
        let mut decoder = Decoder::<PRINTS> {
            types: &self.types,
            input: payload,
            output: Output::for_payload(payload.len()),
            budget: Budget::for_payload(payload.len()),
            encoder: Encoder::new(&self.types, payload.len().saturating_mul(8), true),
        };
        let root = &self.types[self.root];
        // Serializers write top-level bytes without a length.
        if matches!(root.kind, Kind::Bytes) {
            decoder.bytes(root, payload.len() as u64)?;
        } else {
            decoder.value(self.root, 0)?;
        }
        match decoder.input.len() {
            0 => Ok(decoder.output.text),
            left => Err(invalid_data!(
                "{left} bytes follow the value; check that it was written with this schema"
            )),
        }
    }
}

struct Decoder<'a, const PRINTS: bool> {
    types: &'a [Type],
    input: &'a [u8],
    output: Output,
    budget: Budget,
    /// Tells which unions need the name of their branch.
    encoder: Encoder<'a>,
}

impl<const PRINTS: bool> Decoder<'_, PRINTS> {
    fn value(&mut self, id: TypeId, depth: usize) -> Result<(), SchemaError> {
        self.budget.spend(1)?;
        limits::check_data_nesting(depth)?;
        let definition = &self.types[id];
        match &definition.kind {
            Kind::Union(branches) => {
                let (index, start) =
                    (self.choice(branches, "union branch")?, self.output.text.len());
                self.value(branches[index], depth)?;
                if PRINTS { self.name_branch(branches, index, start) } else { Ok(()) }
            }
            Kind::Array(items) => self.blocks(*items, false, depth),
            Kind::Map(values) => self.blocks(*values, true, depth),
            Kind::Record { fields, .. } => {
                self.print(|output| output.text.push('{'));
                for field in fields {
                    if PRINTS {
                        self.output.key(&field.name)?;
                    }
                    self.value(field.type_id, depth + 1).map_err(|it| it.inside(&field.name))?;
                }
                self.print(|output| output.text.push('}'));
                Ok(())
            }
            _ => self.scalar(definition),
        }
    }

    /// Wraps the value that was printed from `start` on as `{"BRANCH": value}`, if it would otherwise
    /// be encoded as another branch, or be refused as ambiguous.
    fn name_branch(
        &mut self,
        branches: &[TypeId],
        index: usize,
        start: usize,
    ) -> Result<(), SchemaError> {
        let (types, json) = (self.types, &self.output.text[start..]);
        let first_key = json.strip_prefix("{\"").and_then(|rest| rest.split('"').next());
        let is_rival = |(other, id): (usize, &TypeId)| {
            let name = types[*id].name();
            let could_take = match types[*id].kind {
                Kind::Null | Kind::Boolean | Kind::Array(_) => false,
                Kind::Record { .. } | Kind::Map(_) => json.starts_with('{'),
                _ => !json.starts_with(['{', '[', 'n', 't', 'f']),
            };
            could_take && other != index
                || first_key.is_some_and(|key| key == name || key == split_name(name).1)
        };
        // Looking through a wide union for each value would take too long.
        let has_rival = branches.len() > SCANNED_BRANCHES_MAX && json != "null"
            || branches.iter().take(SCANNED_BRANCHES_MAX).enumerate().any(is_rival);
        if !has_rival || self.encoder.implies_branch(branches, index, json) {
            return Ok(());
        }
        let opening = format!("{{{}:", Quoted(types[branches[index]].name()));
        self.output.check_room(opening.len())?;
        self.output.text.insert_str(start, &opening);
        self.output.text.push('}');
        Ok(())
    }

    fn scalar(&mut self, definition: &Type) -> Result<(), SchemaError> {
        match &definition.kind {
            Kind::Boolean => match take_array(&mut self.input)? {
                [byte @ 0..=1] => self.print(|output| output.plain(byte == 1)),
                [byte] => return Err(invalid_data!("a boolean is {byte}, not 0 or 1")),
            },
            Kind::Int | Kind::Long => {
                let count = take_zigzag(&mut self.input)?;
                if matches!(definition.kind, Kind::Int) && i32::try_from(count).is_err() {
                    return Err(invalid_data!("{count} does not fit an int; use a long"));
                }
                self.print(|output| {
                    match definition.logical.and_then(|it| it.format_count(count)) {
                        Some(text) => output.plain(format_args!("\"{text}\"")),
                        None => output.plain(count),
                    }
                });
            }
            Kind::Float => {
                let value = f32::from_le_bytes(take_array(&mut self.input)?);
                self.print(|output| output.float(value));
            }
            Kind::Double => {
                let value = f64::from_le_bytes(take_array(&mut self.input)?);
                self.print(|output| output.float(value));
            }
            Kind::Bytes => {
                let length = take_zigzag(&mut self.input)?;
                self.bytes(definition, length.cast_unsigned())?;
            }
            Kind::Fixed(size) => self.bytes(definition, *size as u64)?,
            Kind::String => {
                let text = take_string(&mut self.input)?;
                if PRINTS {
                    self.output.string(text)?;
                }
            }
            Kind::Enum { symbols, .. } => {
                let symbol = &symbols[self.choice(symbols, "enum symbol")?];
                self.print(|output| output.plain(format_args!("\"{symbol}\"")));
            }
            _ => self.print(|output| output.plain("null")),
        }
        Ok(())
    }

    fn bytes(&mut self, definition: &Type, length: u64) -> Result<(), SchemaError> {
        let bytes = take(&mut self.input, length)?;
        definition.logical.map_or(Ok(()), |logical| logical.check_bytes(bytes))?;
        if !PRINTS {
            return Ok(());
        }
        match definition.logical.and_then(|logical| logical.format_bytes(bytes)) {
            Some(text) => self.output.string(&text),
            None => self.output.bytes(bytes),
        }
    }

    fn blocks(&mut self, element: TypeId, is_map: bool, depth: usize) -> Result<(), SchemaError> {
        self.print(|output| output.text.push(if is_map { '{' } else { '[' }));
        let mut index = 0_usize;
        loop {
            let count = take_zigzag(&mut self.input)?;
            if count == 0 {
                break;
            }
            // A negative count is followed by the block's size, which readers may use to skip it.
            let size = if count < 0 { Some(take_zigzag(&mut self.input)?) } else { None };
            let before = self.input.len();
            for _ in 0..count.unsigned_abs() {
                if is_map {
                    let key = take_string(&mut self.input)?;
                    if PRINTS {
                        self.output.key(key)?;
                    }
                    self.value(element, depth + 1).map_err(|error| error.inside(key))?;
                } else {
                    if PRINTS {
                        self.output.separate()?;
                    }
                    self.value(element, depth + 1).map_err(|error| error.inside(index))?;
                }
                index += 1;
            }
            if size.is_some_and(|size| usize::try_from(size) != Ok(before - self.input.len())) {
                return Err(invalid_data!("a block's size does not match its items"));
            }
        }
        self.print(|output| output.text.push(if is_map { '}' } else { ']' }));
        Ok(())
    }

    fn choice<T>(&mut self, choices: &[T], what: &str) -> Result<usize, SchemaError> {
        let index = take_zigzag(&mut self.input)?;
        usize::try_from(index).ok().filter(|index| *index < choices.len()).ok_or_else(|| {
            invalid_data!("there is no {what} {index}; check that it was written with this schema")
        })
    }

    fn print(&mut self, print: impl FnOnce(&mut Output)) {
        if PRINTS {
            print(&mut self.output);
        }
    }
}

fn take_string<'a>(input: &mut &'a [u8]) -> Result<&'a str, SchemaError> {
    let length = take_zigzag(input)?;
    utf8(take(input, length.cast_unsigned())?)
}
