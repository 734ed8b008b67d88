//! JSON Schema: a graph of subschemas, with every `$ref` resolved and every draft translated to
//! the keywords of 2020-12.

mod compare;
mod cost;
mod keywords;
mod parse;
mod pattern;
mod resolve;
mod validate;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
};

use serde_json::{Map, Value};

use self::validate::Validator;
pub(crate) use self::validate::minify;
use crate::{SchemaError, cells::CellType};

type NodeId = usize;

/// The schemas `true` and `false` are the first two nodes of every graph.
const ANYTHING: NodeId = 0;
const NOTHING: NodeId = 1;

/// The keywords whose subschemas apply to the value itself, not to a part of it.
const IN_PLACE: [&str; 8] =
    ["allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas"];

pub(crate) struct JsonSchema {
    pub(crate) normalized_text: String,
    nodes: Vec<Node>,
    root: NodeId,
    /// Why the graph does not describe validation exactly.
    inexact: Option<&'static str>,
    /// Compiled on first use: most schemas are only stored, compared and used for display.
    validator: OnceLock<Result<Validator, SchemaError>>,
    /// Estimated while parsing, with the validator.
    memory_bytes: usize,
}

#[derive(Default)]
struct Node {
    /// The keywords without subschemas. `const` is an `enum` of one.
    assertions: Map<String, Value>,
    /// The keywords with subschemas. `$ref` is a member of `allOf`.
    children: BTreeMap<&'static str, Children>,
    has_default: bool,
    /// The values in `assertions`, which is roughly the work of checking them.
    weight: usize,
}

enum Children {
    One(NodeId),
    List(Vec<NodeId>),
    Named(BTreeMap<String, NodeId>),
}

impl JsonSchema {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// The properties that any of the root's subschemas names.
    pub(crate) fn field_names(&self) -> Vec<&str> {
        let names = self.alternatives([self.root]).flat_map(|node| node.named("properties").keys());
        names.map(String::as_str).collect()
    }

    /// The types that any of the root's subschemas names for this property.
    pub(crate) fn cell_types(&self, column: &str) -> Vec<CellType> {
        let properties = self.alternatives([self.root]).filter_map(|node| {
            node.named("properties").get(column).copied().or(node.one("additionalProperties"))
        });
        let mut types = Vec::new();
        for node in self.alternatives(properties) {
            let named = node.assertions.get("type");
            let names = node.array("type").unwrap_or_default().iter().chain(named);
            types.extend(names.filter_map(Value::as_str).map(|name| match name {
                "null" => CellType::Null,
                "boolean" => CellType::Boolean,
                "integer" => CellType::Integer,
                "number" => CellType::Number,
                "array" | "object" => CellType::Structure,
                _ => CellType::Text,
            }));
            types.extend(node.array("enum").unwrap_or_default().iter().map(|value| match value {
                Value::Null => CellType::Null,
                Value::Bool(_) => CellType::Boolean,
                Value::Number(number) if number.is_f64() => CellType::Number,
                Value::Number(_) => CellType::Integer,
                Value::Array(_) | Value::Object(_) => CellType::Structure,
                Value::String(_) => CellType::Text,
            }));
        }
        types
    }

    /// These nodes, and those that they combine or refer to.
    fn alternatives(&self, ids: impl IntoIterator<Item = NodeId>) -> impl Iterator<Item = &Node> {
        let (mut pending, mut seen) = (Vec::from_iter(ids), BTreeSet::new());
        std::iter::from_fn(move || {
            let id = std::iter::from_fn(|| pending.pop()).find(|id| seen.insert(*id))?;
            let node = &self.nodes[id];
            pending.extend(["allOf", "anyOf", "oneOf"].into_iter().flat_map(|it| node.list(it)));
            Some(node)
        })
    }
}

impl Node {
    fn one(&self, keyword: &str) -> Option<NodeId> {
        if let Children::One(id) = self.children.get(keyword)? { Some(*id) } else { None }
    }

    fn list(&self, keyword: &str) -> &[NodeId] {
        if let Some(Children::List(ids)) = self.children.get(keyword) { ids } else { &[] }
    }

    fn named(&self, keyword: &str) -> &BTreeMap<String, NodeId> {
        const NONE: &BTreeMap<String, NodeId> = &BTreeMap::new();
        if let Some(Children::Named(ids)) = self.children.get(keyword) { ids } else { NONE }
    }

    fn in_place(&self) -> impl Iterator<Item = NodeId> {
        let children = self.children.iter().filter(|(keyword, _)| IN_PLACE.contains(keyword));
        children.flat_map(|(_, children)| children.ids())
    }

    fn patterns(&self) -> impl Iterator<Item = &str> {
        let own = self.assertions.get("pattern").and_then(Value::as_str);
        self.named("patternProperties").keys().map(String::as_str).chain(own)
    }

    fn array(&self, keyword: &str) -> Option<&[Value]> {
        self.assertions.get(keyword)?.as_array().map(Vec::as_slice)
    }
}

impl Children {
    fn ids(&self) -> impl Iterator<Item = NodeId> {
        let (list, named) = match self {
            Self::One(id) => (std::slice::from_ref(id), None),
            Self::List(ids) => (ids.as_slice(), None),
            Self::Named(ids) => (&[][..], Some(ids)),
        };
        list.iter().chain(named.into_iter().flat_map(BTreeMap::values)).copied()
    }
}

/// The values in a value, with long strings counted as several.
fn weight(value: &Value) -> usize {
    1 + match value {
        Value::String(text) => text.len() / 64,
        Value::Array(items) => items.iter().map(weight).sum(),
        Value::Object(members) => members.iter().map(|(key, it)| key.len() / 64 + weight(it)).sum(),
        _ => 0,
    }
}
