//! JSON to Avro's binary encoding. Defaults are checked by encoding them.

use std::{collections::BTreeMap, fmt};

use super::{Avro, Field, Kind, Type, TypeId, split_name};
use crate::{
    ErrorKind, SchemaError,
    budget::Budget,
    error::invalid_data,
    json::Json,
    limits,
    scalar::{self, put_count, put_zigzag, take_zigzag},
};

/// A failed attempt at a union branch builds an error, which costs more than a value.
const STEPS_PER_FAILURE: usize = 8;

impl Avro {
    pub(crate) fn encode(&self, json: &str, source: Source) -> Result<Vec<u8>, SchemaError> {
        let mut encoder = Encoder::new(&self.types, json.len(), true);
        encoder.value(self.root, &Json::parse_data(json)?, source, 0)?;
        let mut payload = encoder.output.as_slice();
        // Serializers write top-level bytes without a length.
        if matches!(self.types[self.root].kind, Kind::Bytes) {
            take_zigzag(&mut payload)?;
        }
        Ok(payload.to_vec())
    }

    pub(crate) fn check_defaults(&self) -> Result<(), SchemaError> {
        let mut encoder = Encoder::new(&self.types, self.memory_bytes / 32, false);
        for definition in &self.types[self.first_own..] {
            let Kind::Record { fields, .. } = &definition.kind else { continue };
            for field in fields {
                let Some(default) = &field.default else { continue };
                encoder.output.clear();
                encoder.value(field.type_id, default, Source::Default, 0).map_err(|error| {
                    let error = error.inside("default").inside(&field.name);
                    error.inside(definition.name()).with_kind(ErrorKind::InvalidSchema)
                })?;
            }
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Source {
    Input,
    /// In Avro's own JSON: bytes are Latin-1, and logical types have no special form.
    Standard,
    /// Like `Standard`, but a union is not wrapped, and mistakes are tolerated as in Java.
    Default,
}

pub(super) struct Encoder<'a> {
    types: &'a [Type],
    output: Vec<u8>,
    bytes_max: usize,
    budget: Budget,
    /// Whether the output is used. If not, a default that is checked on its own is not expanded
    /// inside another, and the size of a `fixed` is not checked, as in Java.
    is_writing: bool,
    /// How often a value has fitted two branches.
    ambiguities: usize,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(types: &'a [Type], input_bytes: usize, is_writing: bool) -> Self {
        Self {
            types,
            output: Vec::new(),
            bytes_max: limits::output_bytes(input_bytes),
            budget: Budget::for_encoding(input_bytes),
            is_writing,
            ambiguities: 0,
        }
    }

    /// Whether the JSON of a union's value would be encoded as the branch with this index, without
    /// naming it. It says no once the budget is spent, because naming the branch is always right.
    pub(super) fn implies_branch(&mut self, branches: &[TypeId], index: usize, json: &str) -> bool {
        self.output.clear();
        let value = self.budget.spend(json.len() / 8).and_then(|()| Json::parse_data(json));
        let chosen = value.and_then(|value| self.union(branches, &value, Source::Input, 0));
        chosen.is_ok_and(|(rank, chosen)| chosen == index && rank >= Rank::Natural)
    }

    fn value(
        &mut self,
        id: TypeId,
        value: &Json,
        source: Source,
        depth: usize,
    ) -> Result<(), SchemaError> {
        self.budget.spend(1 + value.scalar_bytes() / 16)?;
        limits::check_data_nesting(depth)?;
        limits::check_output(self.output.len(), self.bytes_max)?;
        let definition = &self.types[id];
        match (&definition.kind, value) {
            (Kind::Union(branches), _) => {
                return self.union(branches, value, source, depth).map(drop);
            }
            (Kind::Record { fields, index, .. }, Json::Object(members)) => {
                return self.record(fields, index, members, source, depth);
            }
            (Kind::Array(item_type), Json::Array(items)) => {
                self.begin_block(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.value(*item_type, item, source, depth + 1)
                        .map_err(|it| it.inside(index))?;
                }
            }
            (Kind::Map(value_type), Json::Object(members)) => {
                self.begin_block(members.len());
                for (key, value) in members {
                    self.budget.spend(key.len() / 16)?;
                    self.counted(key.as_bytes());
                    self.value(*value_type, value, source, depth + 1)
                        .map_err(|it| it.inside(key))?;
                }
            }
            _ => return self.scalar(definition, value, source),
        }
        self.output.push(0);
        Ok(())
    }

    fn scalar(
        &mut self,
        definition: &Type,
        value: &Json,
        source: Source,
    ) -> Result<(), SchemaError> {
        let logical = definition.logical.filter(|_| source == Source::Input);
        let mismatch = || value.mismatch(format_args!("`{}`", definition.name()));
        match (&definition.kind, value) {
            (Kind::Null, Json::Null) => {}
            (Kind::Boolean, Json::Bool(value)) => self.output.push(u8::from(*value)),
            (Kind::Int | Kind::Long, _) => {
                let count = match (logical, value) {
                    (Some(logical), _) => logical.parse_count(value)?,
                    (None, Json::String(_)) if source == Source::Default => return Err(mismatch()),
                    (None, _) => scalar::integer(value, "a whole number in range")?,
                };
                if matches!(definition.kind, Kind::Int) && i32::try_from(count).is_err() {
                    return Err(mismatch());
                }
                put_zigzag(&mut self.output, count);
            }
            (Kind::Float, _) => self.output.extend(scalar::float::<f32>(value)?.to_le_bytes()),
            (Kind::Double, _) => self.output.extend(scalar::float::<f64>(value)?.to_le_bytes()),
            (Kind::String, Json::String(text)) => self.counted(text.as_bytes()),
            (Kind::Enum { index, .. }, Json::String(symbol)) => {
                let symbols = format_args!("a symbol of `{}`", definition.name());
                put_count(
                    &mut self.output,
                    *index.get(symbol).ok_or_else(|| value.mismatch(symbols))?,
                );
            }
            (Kind::Bytes | Kind::Fixed(_), _) => {
                let size = if let Kind::Fixed(size) = definition.kind { Some(size) } else { None };
                let bytes = match (logical, source) {
                    (Some(logical), _) => logical.parse_bytes(value, size)?,
                    (None, Source::Input) => scalar::bytes(value)?,
                    (None, Source::Standard) => {
                        let bytes = value.as_str().and_then(|text| {
                            text.chars().map(|it| u8::try_from(it).ok()).collect()
                        });
                        bytes.ok_or_else(|| value.mismatch("bytes as characters up to \\u00ff"))?
                    }
                    (None, Source::Default) => latin1(value.as_str().ok_or_else(mismatch)?),
                };
                self.budget.spend(logical.map_or(0, |_| bytes.len()))?;
                match size {
                    None => self.counted(&bytes),
                    Some(size) if size == bytes.len() || !self.is_writing => {
                        self.output.extend(bytes);
                    }
                    Some(size) => return Err(value.mismatch(format_args!("{size} bytes"))),
                }
            }
            _ => return Err(mismatch()),
        }
        Ok(())
    }

    fn record(
        &mut self,
        fields: &[Field],
        index: &BTreeMap<String, usize>,
        members: &[(String, Json)],
        source: Source,
        depth: usize,
    ) -> Result<(), SchemaError> {
        self.budget.spend(fields.len() + members.len())?;
        let mut values = vec![None; fields.len()];
        for (key, value) in members {
            match index.get(key) {
                Some(position) => values[*position] = Some(value),
                None if source == Source::Default => {}
                None => {
                    return Err(invalid_data!(
                        "the schema has no field `{key}`; rename or remove it"
                    ));
                }
            }
        }
        for (field, value) in fields.iter().zip(values) {
            let encoded = match (value, &field.default) {
                (Some(value), _) => self.value(field.type_id, value, source, depth + 1),
                (None, Some(_)) if !self.is_writing => Ok(()),
                (None, Some(value)) => self.value(field.type_id, value, Source::Default, depth + 1),
                (None, None) => {
                    Err(invalid_data!("the field is missing and has no default; add it"))
                }
            };
            encoded.map_err(|error| error.inside(&field.name))?;
        }
        Ok(())
    }

    /// Takes the best branch that the value fits. A default takes the first.
    fn union(
        &mut self,
        branches: &[TypeId],
        value: &Json,
        source: Source,
        depth: usize,
    ) -> Result<(Rank, usize), SchemaError> {
        self.budget.spend(branches.len())?;
        let types = self.types;
        let mut candidates = candidates(types, branches, value, source);
        candidates.sort_by_key(|(rank, ..)| *rank);
        let (start, mut failure) = (self.output.len(), None);
        let mut chosen: Option<(Rank, usize, Vec<u8>)> = None;
        for (rank, index, value) in candidates {
            if chosen.as_ref().is_some_and(|best| best.0 < rank || source == Source::Default) {
                break;
            }
            put_count(&mut self.output, index);
            let ambiguities = self.ambiguities;
            match (self.value(branches[index], value, source, depth), &chosen) {
                (Err(error), _) if error.kind() == ErrorKind::TooLarge => return Err(error),
                (Err(error), _) => {
                    self.budget.spend(STEPS_PER_FAILURE)?;
                    self.output.truncate(start);
                    // A branch that is only ambiguous inside is probably the one that was meant.
                    if failure.is_none() || self.ambiguities > ambiguities {
                        failure = Some(error);
                    }
                }
                (Ok(()), None) => chosen = Some((rank, index, self.output.split_off(start))),
                (Ok(()), Some((_, other, _))) => {
                    self.ambiguities += 1;
                    let [first, second] = [*other, index].map(|it| types[branches[it]].name());
                    return Err(invalid_data!(
                        "the value fits both `{first}` and `{second}`; name the branch, as in \
                         {{\"{first}\": …}}"
                    ));
                }
            }
        }
        let Some((rank, index, bytes)) = chosen else {
            let names = fmt::from_fn(|formatter| {
                let names = branches.iter().map(|id| types[*id].name());
                formatter.debug_list().entries(names.take(16)).finish()
            });
            return Err(failure.unwrap_or_else(|| value.mismatch(format_args!("one of {names}"))));
        };
        self.output.extend(bytes);
        Ok((rank, index))
    }

    fn begin_block(&mut self, count: usize) {
        if count > 0 {
            put_count(&mut self.output, count);
        }
    }

    fn counted(&mut self, bytes: &[u8]) {
        put_count(&mut self.output, bytes.len());
        self.output.extend(bytes);
    }
}

/// How well a branch suits a value, best first. Two branches of one rank are ambiguous.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    WrappedInFullName,
    WrappedInSimpleName,
    Natural,
    Long,
    Double,
    Float,
    /// A number in a string, a decimal as a number, or a record that needs defaults.
    Converted,
}

/// The branches worth trying: rank, index, and the value without its wrapper.
fn candidates<'v>(
    types: &[Type],
    branches: &[TypeId],
    value: &'v Json,
    source: Source,
) -> Vec<(Rank, usize, &'v Json)> {
    let mut candidates = Vec::new();
    for (index, branch) in branches.iter().map(|id| &types[*id]).enumerate() {
        if let ([(key, inner)], Source::Input | Source::Standard) = (value.members(), source) {
            if key == branch.name() {
                candidates.push((Rank::WrappedInFullName, index, inner));
            } else if key == split_name(branch.name()).1 {
                candidates.push((Rank::WrappedInSimpleName, index, inner));
            }
        }
        let rank = rank(branch, value)
            .map(|it| if source == Source::Default { Rank::Natural } else { it });
        candidates.extend(rank.map(|rank| (rank, index, value)));
    }
    candidates
}

fn rank(branch: &Type, value: &Json) -> Option<Rank> {
    let is_logical = branch.logical.is_some();
    Some(match (&branch.kind, value) {
        (Kind::Record { fields, .. }, Json::Object(members)) if fields.len() != members.len() => {
            Rank::Converted
        }
        (Kind::Int | Kind::Long, Json::String(_)) if is_logical => Rank::Natural,
        (Kind::Int | Kind::Long, Json::Number(digits)) if is_logical || digits.contains('.') => {
            Rank::Converted
        }
        (Kind::Bytes | Kind::Fixed(_), Json::Number(_)) if is_logical => Rank::Converted,
        (Kind::Null, Json::Null)
        | (Kind::Boolean, Json::Bool(_))
        | (Kind::Int, Json::Number(_))
        | (Kind::Array(_), Json::Array(_))
        | (Kind::Map(_) | Kind::Record { .. }, Json::Object(_))
        | (Kind::String | Kind::Bytes | Kind::Fixed(_) | Kind::Enum { .. }, Json::String(_)) => {
            Rank::Natural
        }
        (Kind::Long, Json::Number(_)) => Rank::Long,
        (Kind::Double, Json::Number(_) | Json::String(_)) => Rank::Double,
        (Kind::Float, Json::Number(_) | Json::String(_)) => Rank::Float,
        (Kind::Int | Kind::Long, Json::String(_)) => Rank::Converted,
        _ => return None,
    })
}

/// As in Java, a character outside Latin-1 becomes `?`.
fn latin1(text: &str) -> Vec<u8> {
    text.chars().map(|character| u8::try_from(character).unwrap_or(b'?')).collect()
}
