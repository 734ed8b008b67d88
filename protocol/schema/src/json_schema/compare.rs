//! Whether a reader accepts every value that a writer does. What cannot be shown is refused.
//!
//! As in other registries, a newly required property passes if it has a default, and the branches
//! of a reader's `oneOf` are assumed not to overlap.

mod assertions;
mod objects;

use std::collections::BTreeMap;

use regex::Regex;
use serde_json::Value;

use super::{ANYTHING, JsonSchema, NOTHING, Node, NodeId, keywords::TYPES};
use crate::{Policy, compatibility::Report};

/// A set of [`TYPES`], in which `number` stands for the numbers that are not integers.
type Types = u8;

const STRING: Types = 1 << 2;
const ARRAY: Types = 1 << 3;
const OBJECT: Types = 1 << 4;
const INTEGER: Types = 1 << 5;
const NUMBER: Types = INTEGER | 1 << 6;
const EVERY_TYPE: Types = (1 << 7) - 1;

impl JsonSchema {
    pub(crate) fn reads<'a>(
        &'a self,
        writer: &'a Self,
        policy: Policy,
        report: &mut Report<'a>,
    ) -> bool {
        let mut check = Check {
            readers: &self.nodes,
            writers: &writer.nodes,
            is_reversed: false,
            is_lenient: policy == Policy::Lenient,
            report,
            verdicts: BTreeMap::new(),
            assumed: Vec::new(),
            patterns: BTreeMap::new(),
            cursors: BTreeMap::new(),
        };
        check.pair(self.root, writer.root, EVERY_TYPE)
    }
}

type Question = (NodeId, NodeId, Types, bool);

struct Check<'a, 'r> {
    readers: &'a [Node],
    writers: &'a [Node],
    /// Under `not`, reader and writer change places.
    is_reversed: bool,
    is_lenient: bool,
    report: &'r mut Report<'a>,
    /// A pair that is still being checked counts as compatible, which ends recursion.
    verdicts: BTreeMap<Question, bool>,
    /// The pairs that count as compatible, in order. If one fails, so may those after it.
    assumed: Vec<Question>,
    patterns: BTreeMap<&'a str, Option<Regex>>,
    /// For a list of branches, by its address, the one that matched last.
    cursors: BTreeMap<*const NodeId, usize>,
}

impl<'a> Check<'a, '_> {
    /// Considers only the writer's values of these types.
    fn pair(&mut self, reader: NodeId, writer: NodeId, types: Types) -> bool {
        if !self.report.spend(1 + (self.readers[reader].weight + self.writers[writer].weight) / 8) {
            return false;
        }
        let types = types & types_of(&self.writers[writer]);
        if reader == ANYTHING || writer == NOTHING || types == 0 {
            return true;
        }
        let question = (reader, writer, types, self.is_reversed);
        match self.verdicts.get(&question) {
            Some(true) => return true,
            // A failure is worked out again if it would otherwise go unexplained.
            Some(false) if self.report.mark() > 0 => return false,
            _ if !self.report.enter() => return false,
            _ => {}
        }
        let since = self.assumed.len();
        self.assumed.push(question);
        self.verdicts.insert(question, true);
        let verdict = self.any_way(reader, writer, types);
        if !verdict {
            for later in self.assumed.drain(since..) {
                self.verdicts.remove(&later);
            }
            self.verdicts.insert(question, false);
        }
        self.report.leave();
        verdict
    }

    /// The writer is the intersection of its parts, so it is enough to read one of them.
    fn any_way(&mut self, reader: NodeId, writer: NodeId, types: Types) -> bool {
        let (written, start) = (&self.writers[writer], self.report.mark());
        if self.excludes_overlap(reader, written) {
            return self.report.refuse(format_args!(
                "the reader has `oneOf` where the writer has `anyOf`; keep `anyOf`"
            ));
        }
        let mut verdict = written.list("allOf").iter().any(|part| self.pair(reader, *part, types))
            || alternatives(written).any(|all| all.iter().all(|it| self.pair(reader, *it, types)));
        if !verdict {
            // Explain by the writer's own keywords, unless it merely combines others.
            let has_own = written.children.keys().any(|keyword| !keyword.ends_with("Of"))
                || !written.assertions.is_empty();
            if has_own {
                self.report.rewind(start);
            }
            let explained = self.report.mark();
            verdict = self.every_part(reader, writer, types);
            if explained > start {
                self.report.rewind(explained);
            }
        }
        if verdict {
            self.report.rewind(start);
        }
        verdict
    }

    /// Whether the writer allows a value to match several branches, and the reader may not.
    fn excludes_overlap(&mut self, reader: NodeId, writer: &Node) -> bool {
        let read = &self.readers[reader];
        if writer.list("anyOf").len() < 2
            || !writer.list("oneOf").is_empty()
            || !read.list("anyOf").is_empty()
        {
            return false;
        }
        let mut seen = 0;
        read.list("oneOf").iter().map(|id| &self.readers[*id]).any(|branch| {
            self.report.spend(branch.weight / 8);
            let overlap = seen & types_of(branch);
            seen |= types_of(branch);
            overlap != 0
        })
    }

    fn every_part(&mut self, reader: NodeId, writer: NodeId, types: Types) -> bool {
        if reader == NOTHING {
            return self.report.refuse(format_args!("the reader allows no value here; allow it"));
        }
        let (read, written) = (&self.readers[reader], &self.writers[writer]);
        let mut verdict =
            self.assertions(read, written, types) & self.conditions(read, written, types);
        if types & ARRAY != 0 {
            verdict &= self.array(read, written);
        }
        if types & OBJECT != 0 {
            verdict &= self.object(read, written);
        }
        for part in read.list("allOf") {
            verdict &= self.pair(*part, writer, types);
        }
        for branches in alternatives(read) {
            let mark = self.report.mark();
            if self.covers(branches, writer, types)
                || alternatives(written)
                    .any(|all| all.iter().all(|it| self.covers(branches, *it, types)))
            {
                self.report.rewind(mark);
            } else {
                verdict = self.report.refuse(format_args!(
                    "no branch of the reader's `anyOf` or `oneOf` reads the writer's value; add one"
                ));
            }
        }
        verdict
    }

    /// Whether each of the writer's types is read by some branch.
    fn covers(&mut self, branches: &[NodeId], writer: NodeId, types: Types) -> bool {
        let mut each = (0..TYPES.len()).map(|bit| types & 1 << bit).filter(|one| *one != 0);
        each.all(|one| {
            let mark = self.report.mark();
            let is_read = self.pair(NOTHING, writer, one) || {
                self.report.rewind(mark);
                self.any_branch(branches, writer, one)
            };
            if is_read {
                self.report.rewind(mark);
            }
            is_read
        })
    }

    /// Branches usually keep their order, so the search starts where the last one ended.
    fn any_branch(&mut self, branches: &[NodeId], writer: NodeId, types: Types) -> bool {
        let start = self.cursors.get(&branches.as_ptr()).copied().unwrap_or(0);
        let found = (start..branches.len()).chain(0..start).find(|index| {
            let branch = &self.readers[branches[*index]];
            self.report.spend(1 + branch.weight / 8)
                && types_of(branch) & types != 0
                && self.pair(branches[*index], writer, types)
        });
        self.cursors.extend(found.map(|index| (branches.as_ptr(), index)));
        found.is_some()
    }

    fn conditions(&mut self, reader: &'a Node, writer: &'a Node, types: Types) -> bool {
        let mut verdict = true;
        if let Some(excluded) = reader.one("not") {
            verdict &= types & types_of(&self.readers[excluded]) == 0
                || writer.one("not").is_some_and(|it| self.reversed(excluded, it))
                || self.changed("not");
        }
        if let Some(condition) = reader.one("if") {
            let mark = self.report.mark();
            let is_same = writer.one("if").is_some_and(|it| {
                self.reversed(condition, it) && self.pair(condition, it, EVERY_TYPE)
            });
            self.report.rewind(mark);
            verdict &= if is_same {
                self.child("then", reader, writer) & self.child("else", reader, writer)
            } else {
                self.changed("if")
            };
        }
        verdict
    }

    /// Whether the writer's subschema accepts all that the reader's does.
    fn reversed(&mut self, reader: NodeId, writer: NodeId) -> bool {
        let flip = |check: &mut Self| {
            std::mem::swap(&mut check.readers, &mut check.writers);
            check.is_reversed = !check.is_reversed;
        };
        let mark = self.report.mark();
        flip(self);
        let verdict = self.pair(writer, reader, EVERY_TYPE);
        flip(self);
        self.report.rewind(mark);
        verdict
    }

    fn array(&mut self, reader: &'a Node, writer: &'a Node) -> bool {
        let item = |node: &Node, index: usize| {
            let rest = node.one("items").or(node.one("unevaluatedItems"));
            node.list("prefixItems").get(index).copied().or(rest).unwrap_or(ANYTHING)
        };
        let count = 1 + reader.list("prefixItems").len().max(writer.list("prefixItems").len());
        let written = writer.assertions.get("maxItems").and_then(Value::as_u64).unwrap_or(u64::MAX);
        let mut verdict = true;
        for index in (0..count).take_while(|index| (*index as u64) < written) {
            verdict &= self.below("items", item(reader, index), item(writer, index));
        }
        if reader.one("contains").is_some() {
            verdict &= match writer.one("contains") {
                Some(_) => self.child("contains", reader, writer),
                None => self.changed("contains"),
            };
        }
        verdict
    }

    fn child(&mut self, keyword: &'a str, reader: &Node, writer: &Node) -> bool {
        let [reader, writer] = [reader, writer].map(|node| node.one(keyword).unwrap_or(ANYTHING));
        self.below(keyword, reader, writer)
    }

    fn below(&mut self, segment: &'a str, reader: NodeId, writer: NodeId) -> bool {
        self.report.path.push(segment);
        let verdict = self.pair(reader, writer, EVERY_TYPE);
        self.report.path.pop();
        verdict
    }

    fn changed(&mut self, keyword: &str) -> bool {
        self.report.refuse(format_args!(
            "the reader's `{keyword}` is new or narrower than the writer's; remove or relax it"
        ))
    }
}

fn alternatives(node: &Node) -> impl Iterator<Item = &[NodeId]> {
    [node.list("anyOf"), node.list("oneOf")].into_iter().filter(|branches| !branches.is_empty())
}

/// What `type` and `enum` allow.
fn types_of(node: &Node) -> Types {
    let named = |name: &str| match TYPES.iter().position(|known| *known == name) {
        _ if name == "number" => NUMBER,
        position => position.map_or(0, |position| 1 << position),
    };
    let declared = match node.assertions.get("type") {
        Some(Value::String(name)) => named(name),
        Some(Value::Array(names)) => {
            names.iter().filter_map(Value::as_str).fold(0, |types, name| types | named(name))
        }
        _ => EVERY_TYPE,
    };
    let listed = node.array("enum").map(|all| all.iter().fold(0, |types, it| types | type_of(it)));
    declared & listed.unwrap_or(EVERY_TYPE)
}

fn type_of(value: &Value) -> Types {
    match value {
        Value::Null => 1,
        Value::Bool(_) => 1 << 1,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
        Value::Number(number) if number.is_f64() => NUMBER & !INTEGER,
        Value::Number(_) => INTEGER,
    }
}
