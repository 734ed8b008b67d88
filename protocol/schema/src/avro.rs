//! Avro: a schema as a table of types, which refer to each other by index.

mod compare;
mod decode;
mod encode;
mod logical;
mod parse;
mod print;

use std::collections::BTreeMap;

pub(crate) use self::encode::Source;
use self::logical::Logical;
use crate::{cells::CellType, json::Json};

type TypeId = usize;
type Properties = Vec<(String, Json)>;

pub(crate) struct Avro {
    types: Vec<Type>,
    root: TypeId,
    /// The types before this one are defined by dependencies.
    first_own: TypeId,
    /// Estimated while parsing.
    memory_bytes: usize,
}

struct Type {
    kind: Kind,
    /// Present for records, enums and fixed types.
    named: Option<Box<Named>>,
    logical: Option<Logical>,
    properties: Properties,
}

enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record { fields: Vec<Field>, index: BTreeMap<String, usize>, is_error: bool },
    Enum { symbols: Vec<String>, index: BTreeMap<String, usize>, default: Option<String> },
    Fixed(usize),
}

struct Named {
    full_name: String,
    /// Full names.
    aliases: Vec<String>,
    doc: Option<String>,
}

struct Field {
    name: String,
    type_id: TypeId,
    doc: Option<String>,
    default: Option<Json>,
    /// `None` for ascending.
    order: Option<&'static str>,
    aliases: Vec<String>,
    properties: Properties,
}

impl Avro {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// The fields of the record at the root.
    pub(crate) fn field_names(&self) -> Vec<&str> {
        let indexes = self.branches(self.root).filter_map(|root| match &root.kind {
            Kind::Record { index, .. } => Some(index),
            _ => None,
        });
        indexes.flat_map(BTreeMap::keys).map(String::as_str).collect()
    }

    /// What the field with this name takes, in the record or map at the root.
    pub(crate) fn cell_types(&self, column: &str) -> Vec<CellType> {
        let fields = self.branches(self.root).filter_map(|root| match &root.kind {
            Kind::Record { fields, index, .. } => Some(fields[*index.get(column)?].type_id),
            Kind::Map(values) => Some(*values),
            _ => None,
        });
        let cell_type = |branch: &Type| match &branch.kind {
            _ if matches!(branch.logical, Some(Logical::Decimal { scale: 0, .. })) => {
                CellType::Integer
            }
            _ if branch.logical.is_some() => CellType::Word,
            Kind::String | Kind::Bytes => CellType::Text,
            Kind::Null => CellType::Null,
            Kind::Boolean => CellType::Boolean,
            Kind::Int | Kind::Long => CellType::Integer,
            Kind::Float | Kind::Double => CellType::Number,
            Kind::Array(_) | Kind::Map(_) | Kind::Record { .. } => CellType::Structure,
            _ => CellType::Word,
        };
        fields.flat_map(|id| self.branches(id)).map(cell_type).collect()
    }

    /// The branches of a union, or else the type itself.
    fn branches(&self, id: TypeId) -> impl Iterator<Item = &Type> {
        let (own, branches) = match &self.types[id].kind {
            Kind::Union(branches) => (None, branches.as_slice()),
            _ => (Some(id), &[][..]),
        };
        branches.iter().copied().chain(own).map(|id| &self.types[id])
    }
}

impl Type {
    /// The full name, or else the keyword. It is unique within a union.
    fn name(&self) -> &str {
        self.named.as_ref().map_or(self.kind.keyword(), |named| &named.full_name)
    }
}

impl Kind {
    fn primitive(name: &str) -> Option<Self> {
        Some(match name {
            "null" => Self::Null,
            "boolean" => Self::Boolean,
            "int" => Self::Int,
            "long" => Self::Long,
            "float" => Self::Float,
            "double" => Self::Double,
            "bytes" => Self::Bytes,
            "string" => Self::String,
            _ => return None,
        })
    }

    fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record { is_error: false, .. } => "record",
            Self::Record { is_error: true, .. } => "error",
            Self::Enum { .. } => "enum",
            Self::Fixed(_) => "fixed",
        }
    }
}

/// The namespace, which may be empty, and the simple name.
fn split_name(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}
