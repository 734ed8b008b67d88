//! Compares the keywords of objects. An object is open unless it forbids other properties.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{ANYTHING, Check, EVERY_TYPE, NOTHING, Node, NodeId, OBJECT};
use crate::json_schema::pattern;

impl<'a> Check<'a, '_> {
    pub(super) fn object(&mut self, reader: &'a Node, writer: &'a Node) -> bool {
        let (read, written) = (reader.named("properties"), writer.named("properties"));
        let keys = ["properties", "patternProperties", "dependentSchemas"]
            .into_iter()
            .flat_map(|it| reader.named(it).keys().chain(writer.named(it).keys()));
        let steps: usize = keys.map(|key| 1 + key.len() / 64).sum();
        if !self.report.spend(steps + reader.weight + writer.weight) {
            return false;
        }
        let [needed, present] = [reader, writer].map(|node| names(node.assertions.get("required")));
        let mut verdict = true;
        for name in needed.difference(&present) {
            if !read.get(*name).is_some_and(|id| self.has_default(*id)) {
                verdict = self.report.refuse(format_args!(
                    "only the reader requires `{name}`; make it optional, or give it a default"
                ));
            }
        }
        for name in read.keys().chain(written.keys().filter(|name| !read.contains_key(*name))) {
            self.report.path.push(name);
            verdict &= self.property(name, reader, writer, present.contains(name.as_str()));
            self.report.path.pop();
        }
        verdict
            & self.other_properties(reader, writer)
            & self.child("propertyNames", reader, writer)
            & self.dependencies(reader, writer, &present)
    }

    /// Looks through one `$ref`.
    fn has_default(&self, id: NodeId) -> bool {
        let node = &self.readers[id];
        node.has_default
            || node.list("allOf").last().is_some_and(|it| self.readers[*it].has_default)
    }

    fn property(
        &mut self,
        name: &str,
        reader: &'a Node,
        writer: &'a Node,
        is_required: bool,
    ) -> bool {
        let (read, written) = (self.declared(name, reader), self.declared(name, writer));
        let mark = self.report.mark();
        if read.is_empty() && rest(reader) == NOTHING && written != [NOTHING] {
            return self.is_lenient && !is_required
                || self.report.refuse(format_args!(
                    "the reader's object is closed and lacks the writer's property `{name}`; keep \
                     the property, or use the compatibility policy LENIENT"
                ));
        }
        let is_added = written.is_empty() && self.is_open(writer);
        let read = if read.is_empty() { vec![rest(reader)] } else { read };
        let written = if written.is_empty() { vec![rest(writer)] } else { written };
        if read.iter().all(|read| written.iter().any(|it| self.pair(*read, *it, EVERY_TYPE))) {
            self.report.rewind(mark);
            return true;
        }
        if !is_added {
            return false;
        }
        self.report.rewind(mark);
        self.is_lenient && !self.is_declared_inside(name, writer)
            || self.report.refuse(format_args!(
                "the reader adds the property `{name}` to an open object, in which the writer may \
                 have put any value under that name; set `\"additionalProperties\": false` from \
                 the first version on, or use the compatibility policy LENIENT"
            ))
    }

    fn is_open(&self, writer: &Node) -> bool {
        let others = &self.writers[rest(writer)];
        others.assertions.is_empty() && others.children.is_empty()
    }

    /// Whether a subschema that the writer combines has the property, so that it is not new.
    fn is_declared_inside(&mut self, name: &str, writer: &Node) -> bool {
        let (mut pending, mut seen): (Vec<_>, _) = (writer.in_place().collect(), BTreeSet::new());
        while let Some(id) = pending.pop() {
            if !self.report.spend(1) || self.writers[id].named("properties").contains_key(name) {
                return true;
            }
            if seen.insert(id) {
                pending.extend(self.writers[id].in_place());
            }
        }
        false
    }

    /// The subschemas for a property, by its name and by patterns.
    fn declared(&mut self, name: &str, node: &'a Node) -> Vec<NodeId> {
        let mut ids = Vec::from_iter(node.named("properties").get(name).copied());
        for (text, id) in node.named("patternProperties") {
            if !self.report.spend(1 + name.len() / 8) {
                break;
            }
            let regex = self.patterns.entry(text).or_insert_with(|| {
                let compiled = pattern::compile(text).ok();
                self.report.spend(compiled.as_ref().map_or(1 << 20, |(_, bytes)| *bytes) / 8);
                compiled.map(|(regex, _)| regex)
            });
            ids.extend(regex.as_ref().is_some_and(|regex| regex.is_match(name)).then_some(id));
        }
        ids
    }

    fn other_properties(&mut self, reader: &'a Node, writer: &'a Node) -> bool {
        let (read, written) =
            (reader.named("patternProperties"), writer.named("patternProperties"));
        let mut verdict = true;
        for text in read.keys().chain(written.keys().filter(|text| !read.contains_key(*text))) {
            let read = read.get(text).copied().unwrap_or(rest(reader));
            verdict &= self.below(text, read, written.get(text).copied().unwrap_or(rest(writer)));
        }
        if rest(reader) == NOTHING && rest(writer) != NOTHING {
            return self.report.refuse(format_args!(
                "the reader's object is closed and the writer's is open; allow \
                 `additionalProperties`"
            ));
        }
        verdict & self.below("additionalProperties", rest(reader), rest(writer))
    }

    fn dependencies(
        &mut self,
        reader: &'a Node,
        writer: &'a Node,
        present: &BTreeSet<&str>,
    ) -> bool {
        let [read, written] = [reader, writer].map(|it| it.assertions.get("dependentRequired"));
        let mut verdict = true;
        for (name, needed) in read.and_then(Value::as_object).into_iter().flatten() {
            let implied = names(written.and_then(|written| written.get(name)));
            if !names(Some(needed)).difference(&implied).all(|name| present.contains(name)) {
                verdict = self.changed("dependencies");
            }
        }
        for (name, read) in reader.named("dependentSchemas") {
            let written = writer.named("dependentSchemas").get(name).copied();
            verdict &= self.pair(*read, written.unwrap_or(ANYTHING), OBJECT);
        }
        verdict
    }
}

/// The subschema for properties that are not declared.
fn rest(node: &Node) -> NodeId {
    node.one("additionalProperties").or(node.one("unevaluatedProperties")).unwrap_or(ANYTHING)
}

fn names(list: Option<&Value>) -> BTreeSet<&str> {
    list.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).collect()
}
