//! Bounds the work and the recursion of a validation before it starts. `boon` has no budget.

use serde_json::Value;

use super::{Node, NodeId, weight};
use crate::{SchemaError, budget::Budget, error::too_large};

/// Subschemas being applied at one time. Each takes several large stack frames.
const DEPTH_MAX: usize = 100;
/// Subschemas that apply to one value.
const EXPANSION_MAX: usize = 20_000;
/// A visit that fails leaves an error behind, so this also bounds memory.
pub(super) const STEPS_PER_VISIT: usize = 8;

/// Refuses a graph in which even a scalar could take too long.
pub(super) fn check_expansion(nodes: &[Node]) -> Result<(), SchemaError> {
    let mut sizes = vec![None; nodes.len()];
    if (0..nodes.len()).all(|id| expansion(nodes, id, &mut sizes, 0).is_some()) {
        return Ok(());
    }
    Err(too_large!(
        "with each `$ref` expanded, the schema is circular or too large to validate; simplify it"
    ))
}

fn expansion(
    nodes: &[Node],
    id: NodeId,
    sizes: &mut [Option<usize>],
    depth: usize,
) -> Option<usize> {
    if sizes[id].is_none() && depth < DEPTH_MAX {
        let size = nodes[id].in_place().try_fold(1, |sum, child| {
            Some(sum + expansion(nodes, child, sizes, depth + 1)?).filter(|it| *it <= EXPANSION_MAX)
        });
        sizes[id] = Some(size?);
    }
    sizes[id]
}

/// Visits every pair of a subschema and a value that validation might.
pub(super) struct Estimate<'a> {
    pub(super) nodes: &'a [Node],
    /// For each node, the steps that its patterns take for 64 bytes of text.
    pub(super) pattern_steps: &'a [usize],
    pub(super) budget: Budget,
}

impl Estimate<'_> {
    pub(super) fn visit(
        &mut self,
        id: NodeId,
        value: &Value,
        depth: usize,
    ) -> Result<(), SchemaError> {
        if depth > DEPTH_MAX {
            return Err(too_large!("the data is nested too deeply for its schema; flatten it"));
        }
        let node = &self.nodes[id];
        self.budget.spend(STEPS_PER_VISIT + node.weight / 16)?;
        node.in_place().try_for_each(|child| self.visit(child, value, depth + 1))?;
        let text_steps = |text: &str| text.len().saturating_mul(1 + self.pattern_steps[id]) / 64;
        match value {
            Value::String(text) => self.budget.spend(text_steps(text))?,
            Value::Array(items) => {
                let is_unique = node.assertions.contains_key("uniqueItems");
                self.budget.spend(if is_unique { weight(value) } else { items.len() / 4 })?;
                let [rest, contains, unevaluated] =
                    ["items", "contains", "unevaluatedItems"].map(|keyword| node.one(keyword));
                let prefix = node.list("prefixItems");
                for (index, item) in items.iter().enumerate() {
                    let own = prefix.get(index).copied().or(rest).or(unevaluated);
                    for child in own.into_iter().chain(contains) {
                        self.visit(child, item, depth + 1)?;
                    }
                }
            }
            Value::Object(members) => {
                self.budget.spend(members.len() / 4)?;
                let rest = node.one("additionalProperties").or(node.one("unevaluatedProperties"));
                let (properties, patterns) =
                    (node.named("properties"), node.named("patternProperties"));
                let names = node.one("propertyNames");
                for (key, member) in members {
                    self.budget.spend(text_steps(key))?;
                    let own = properties.get(key).copied().or(rest);
                    for child in patterns.values().copied().chain(own) {
                        self.visit(child, member, depth + 1)?;
                    }
                    if let Some(names) = names {
                        self.visit(names, &key.as_str().into(), depth + 1)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
