//! Validation by `boon`. It is given one document generated from the graph, so that it resolves
//! no URL, and does no work that [`cost`] has not counted.

use std::{collections::BTreeMap, error::Error};

use boon::{Compiler, Draft, SchemaIndex, Schemas, UrlLoader, ValidationError};
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::{
    Children, JsonSchema, Node, NodeId,
    cost::{self, Estimate, STEPS_PER_VISIT},
    pattern,
};
use crate::{
    SchemaError,
    budget::Budget,
    error::{invalid_data, too_large, unsupported},
    limits,
    scalar::utf8,
};

const URL: &str = "schema://registry/graph";
/// `boon` compiles in quadratic time.
const NODES_MAX: usize = 4000;
const PATTERNS_BYTES_MAX: usize = 16 << 20;
/// How deep subschemas are written inside each other, since checking the document recurses.
const INLINE_DEPTH_MAX: usize = 4;
const TREE_BYTES_MAX: usize = 32 << 20;
/// Pairs of a subschema and a value.
const VISITS_MAX: usize = 250_000;
/// Explaining a failure keeps an error for every step, so a costly payload gets no explanation.
const EXPLAINED_STEPS_MAX: usize = 10_000 * STEPS_PER_VISIT;

pub(crate) struct Validator {
    schemas: Schemas,
    explaining: SchemaIndex,
    /// Under `not`, `boon` stops early and describes no errors.
    negated: SchemaIndex,
    pattern_steps: Vec<usize>,
}

struct NoLoader;

impl UrlLoader for NoLoader {
    fn load(&self, _: &str) -> Result<Value, Box<dyn Error>> {
        Err("a `$ref` is never fetched".into())
    }
}

impl JsonSchema {
    pub(crate) fn validator(&self) -> Result<&Validator, SchemaError> {
        self.validator.get_or_init(|| self.compile()).as_ref().map_err(Clone::clone)
    }

    pub(crate) fn validate(&self, payload: &[u8]) -> Result<(), SchemaError> {
        let validator = self.validator()?;
        if scan(payload, |_| ())? > TREE_BYTES_MAX {
            return Err(too_large!("the JSON has too many values to validate; split it"));
        }
        let value: Value = serde_json::from_slice(payload).map_err(|error| not_json(&error))?;
        // Every value may meet every branch of a wide `oneOf`.
        let visits = payload.len().saturating_mul(32).saturating_add(4096 + 8 * self.nodes.len());
        let steps = visits.min(VISITS_MAX) * STEPS_PER_VISIT;
        let budget = Budget::new(steps, "validating the payload takes too much work; simplify it");
        let mut estimate =
            Estimate { nodes: &self.nodes, pattern_steps: &validator.pattern_steps, budget };
        estimate.visit(self.root, &value, 0)?;
        if validator.schemas.validate(&value, validator.negated).is_err() {
            return Ok(());
        }
        if steps - estimate.budget.left() <= EXPLAINED_STEPS_MAX
            && let Err(error) = validator.schemas.validate(&value, validator.explaining)
        {
            return Err(explain(&error));
        }
        Err(invalid_data!("the JSON does not match the schema; try a smaller part to see why"))
    }

    fn compile(&self) -> Result<Validator, SchemaError> {
        if let Some(reason) = self.inexact {
            return Err(unsupported!("the schema cannot validate records: {reason}"));
        }
        if self.nodes.len() > NODES_MAX {
            return Err(too_large!("validation allows at most {NODES_MAX} subschemas; split it"));
        }
        cost::check_expansion(&self.nodes)?;
        let mut bytes =
            Budget::new(PATTERNS_BYTES_MAX, "the patterns are too large; simplify them");
        let mut pattern_steps = Vec::new();
        for node in &self.nodes {
            let before = bytes.left();
            node.patterns().try_for_each(|text| bytes.spend(pattern::compile(text)?.1))?;
            pattern_steps.push((before - bytes.left()) >> 10);
        }
        let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
        compiler.use_loader(Box::new(NoLoader));
        compiler.set_default_draft(Draft::V2020_12);
        let refuse = |error| unsupported!("the schema cannot validate records: {error:#}");
        compiler.add_resource(URL, self.document()).map_err(refuse)?;
        let negated = compiler.compile(URL, &mut schemas).map_err(refuse)?;
        let explaining = compiler.compile(&format!("{URL}#/not"), &mut schemas).map_err(refuse)?;
        Ok(Validator { schemas, explaining, negated, pattern_steps })
    }

    fn document(&self) -> Value {
        let mut uses = vec![0; self.nodes.len()];
        let children = self.nodes.iter().flat_map(|node| node.children.values());
        for id in children.flat_map(Children::ids).chain([self.root]) {
            uses[id] += 1;
        }
        let mut writer = Writer { nodes: &self.nodes, uses, pending: Vec::new() };
        let (root, mut definitions) = (writer.reference(self.root, 0), Map::new());
        while let Some(id) = writer.pending.pop() {
            definitions.entry(id.to_string()).or_insert_with(|| writer.definition(id, 0));
        }
        json!({ "not": root, "$defs": definitions })
    }
}

struct Writer<'a> {
    nodes: &'a [Node],
    uses: Vec<usize>,
    pending: Vec<NodeId>,
}

impl Writer<'_> {
    fn reference(&mut self, id: NodeId, depth: usize) -> Value {
        match id {
            super::ANYTHING | super::NOTHING => Value::Bool(id == super::ANYTHING),
            _ if self.uses[id] == 1 && depth < INLINE_DEPTH_MAX => self.definition(id, depth + 1),
            _ => {
                self.pending.push(id);
                json!({ "$ref": format!("#/$defs/{id}") })
            }
        }
    }

    fn definition(&mut self, id: NodeId, depth: usize) -> Value {
        let node = &self.nodes[id];
        let mut object = node.assertions.clone();
        if let Some(Value::String(text)) = object.get_mut("pattern") {
            *text = pattern::translate(text);
        }
        for (keyword, children) in &node.children {
            let value = match children {
                Children::One(id) => self.reference(*id, depth),
                Children::List(ids) => ids.iter().map(|id| self.reference(*id, depth)).collect(),
                Children::Named(ids) if *keyword == "patternProperties" => {
                    self.patterns(ids, depth)
                }
                Children::Named(ids) => {
                    ids.iter().map(|(name, id)| (name, self.reference(*id, depth))).collect()
                }
            };
            object.insert((*keyword).to_owned(), value);
        }
        Value::Object(object)
    }

    fn patterns(&mut self, ids: &BTreeMap<String, NodeId>, depth: usize) -> Value {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        // Different patterns may translate to the same one.
        for (text, id) in ids {
            groups.entry(pattern::translate(text)).or_default().push(self.reference(*id, depth));
        }
        let merge = |mut group: Vec<Value>| {
            if group.len() == 1 { group.remove(0) } else { json!({ "allOf": group }) }
        };
        groups.into_iter().map(|(text, group)| (text, merge(group))).collect()
    }
}

/// The cause that lies deepest in the data, which is the most specific.
fn explain(error: &ValidationError<'_, '_>) -> SchemaError {
    let (mut deepest, mut pending) = (error, vec![error]);
    while let Some(next) = pending.pop() {
        pending.extend(&next.causes);
        let depth = |error: &ValidationError<'_, '_>| error.instance_location.tokens.len();
        if next.causes.is_empty() && depth(next) >= depth(deepest) {
            deepest = next;
        }
    }
    let (path, error) = (deepest.instance_location.to_string(), invalid_data!("{}", deepest.kind));
    path.strip_prefix('/').into_iter().fold(error, SchemaError::inside)
}

/// Valid JSON without its white space. Numbers and the order of keys stay as they are.
pub(crate) fn minify(payload: &[u8]) -> Result<String, SchemaError> {
    limits::check_output(payload.len(), limits::OUTPUT_BYTES_MAX)?;
    let mut bytes = Vec::with_capacity(payload.len());
    scan(payload, |byte| bytes.push(byte))?;
    serde_json::from_str::<IgnoredAny>(utf8(payload)?).map_err(|error| not_json(&error))?;
    utf8(&bytes).map(str::to_owned)
}

/// Passes on the bytes that matter, bounds the nesting, and estimates the memory of a tree.
fn scan(payload: &[u8], mut keep: impl FnMut(u8)) -> Result<usize, SchemaError> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let (mut depth, mut tree_bytes) = (0_usize, 0_usize);
    for &byte in payload {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if is_in_string => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b' ' | b'\t' | b'\n' | b'\r' => continue,
            b'[' | b'{' => {
                depth += 1;
                tree_bytes += if byte == b'{' { 640 } else { 128 };
                limits::check_data_nesting(depth)?;
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => tree_bytes += 64,
            _ => {}
        }
        keep(byte);
    }
    Ok(tree_bytes)
}

fn not_json(error: &serde_json::Error) -> SchemaError {
    invalid_data!("invalid JSON: {error}")
}
