//! The table of types to JSON, as Java's `Schema.toString` prints it.

use super::{Avro, Field, Kind, Named, Properties, Type, TypeId, split_name};
use crate::{
    SchemaError,
    json::{Json, Quoted, put},
    limits::{self, NESTING_MAX},
};

#[derive(Clone, Copy, PartialEq)]
enum Style {
    Stored,
    /// With sorted properties and aliases.
    Normalized,
    /// With sorted properties, and each named type on its own, wherever it was defined.
    Identity,
    /// Like `Stored`, with the definitions of the types that dependencies provide.
    Resolved,
}

impl Style {
    fn is_sorted(self) -> bool {
        matches!(self, Self::Normalized | Self::Identity)
    }
}

impl Avro {
    pub(super) fn text(&self) -> String {
        self.print(Style::Stored)
    }

    pub(crate) fn normalized_text(&self) -> String {
        self.print(Style::Normalized)
    }

    pub(super) fn identity(&self) -> String {
        self.print(Style::Identity)
    }

    pub(crate) fn resolved_text(&self) -> Result<String, SchemaError> {
        let printer = self.printer(Style::Resolved);
        limits::check_nesting(printer.deepest).map(|()| printer.text)
    }

    fn print(&self, style: Style) -> String {
        self.printer(style).text
    }

    fn printer(&self, style: Style) -> Printer<'_> {
        let is_seen = vec![false; self.types.len()];
        let mut printer = Printer {
            avro: self,
            style,
            text: String::new(),
            is_seen,
            pending: Vec::new(),
            depth: 0,
            deepest: 0,
        };
        printer.reference(self.root, "");
        while let Some(id) = printer.pending.pop() {
            printer.definition(&self.types[id], "");
        }
        printer
    }
}

struct Printer<'a> {
    avro: &'a Avro,
    style: Style,
    text: String,
    is_seen: Vec<bool>,
    pending: Vec<TypeId>,
    depth: usize,
    deepest: usize,
}

impl Printer<'_> {
    fn reference(&mut self, id: TypeId, space: &str) {
        self.deepest = self.deepest.max(self.depth);
        // Inline references can nest deeper than any one document.
        if self.style != Style::Resolved || self.depth <= NESTING_MAX {
            self.depth += 1;
            self.name_or_definition(id, space);
            self.depth -= 1;
        }
    }

    fn name_or_definition(&mut self, id: TypeId, space: &str) {
        let definition = &self.avro.types[id];
        let Some(named) = &definition.named else { return self.definition(definition, space) };
        let is_new = !std::mem::replace(&mut self.is_seen[id], true);
        if self.style == Style::Identity {
            self.pending.extend(is_new.then_some(id));
            put!(self.text, "{}", Quoted(&named.full_name));
        } else if is_new && (id >= self.avro.first_own || self.style == Style::Resolved) {
            self.definition(definition, space);
        } else {
            put!(self.text, "{}", Quoted(relative_name(&named.full_name, space)));
        }
    }

    fn definition(&mut self, definition: &Type, space: &str) {
        let keyword = definition.kind.keyword();
        if let Kind::Union(branches) = &definition.kind {
            return self.list(branches, |printer, branch| printer.reference(*branch, space));
        }
        if definition.properties.is_empty() && Kind::primitive(keyword).is_some() {
            return put!(self.text, "\"{keyword}\"");
        }
        put!(self.text, "{{\"type\":\"{keyword}\"");
        let space = definition.named.as_ref().map_or(space, |named| self.name(named, space));
        match &definition.kind {
            Kind::Array(items) => {
                self.key("items");
                self.reference(*items, space);
            }
            Kind::Map(values) => {
                self.key("values");
                self.reference(*values, space);
            }
            Kind::Record { fields, .. } => {
                self.key("fields");
                self.list(fields, |printer, field| printer.field(field, space));
            }
            Kind::Enum { symbols, default, .. } => {
                self.key("symbols");
                self.list(symbols, |printer, symbol| put!(printer.text, "{}", Quoted(symbol)));
                self.optional("default", default.as_deref());
            }
            Kind::Fixed(size) => put!(self.text, ",\"size\":{size}"),
            _ => {}
        }
        self.properties(&definition.properties);
        let aliases = definition.named.iter().flat_map(|named| &named.aliases);
        // Java omits the dot, which would move the alias into the type's namespace.
        self.aliases(aliases.map(|alias| match split_name(alias) {
            ("", name) if !space.is_empty() => format!(".{name}"),
            _ => relative_name(alias, space).to_owned(),
        }));
        self.text.push('}');
    }

    /// Returns the namespace of what is inside.
    fn name<'a>(&mut self, named: &'a Named, outer_space: &str) -> &'a str {
        let (space, name) = split_name(&named.full_name);
        self.optional("name", Some(name));
        self.optional("namespace", (space != outer_space).then_some(space));
        self.optional("doc", named.doc.as_deref());
        space
    }

    fn field(&mut self, field: &Field, space: &str) {
        put!(self.text, "{{\"name\":{},\"type\":", Quoted(&field.name));
        self.reference(field.type_id, space);
        self.optional("doc", field.doc.as_deref());
        if let Some(default) = &field.default {
            self.member("default", default);
        }
        self.optional("order", field.order);
        self.aliases(field.aliases.iter().cloned());
        self.properties(&field.properties);
        self.text.push('}');
    }

    fn aliases(&mut self, aliases: impl Iterator<Item = String>) {
        let mut aliases: Vec<_> = aliases.collect();
        if self.style.is_sorted() {
            aliases.sort();
        }
        if !aliases.is_empty() {
            self.key("aliases");
            self.list(&aliases, |printer, alias| put!(printer.text, "{}", Quoted(alias)));
        }
    }

    fn properties(&mut self, properties: &Properties) {
        let mut properties: Vec<_> = properties.iter().collect();
        if self.style.is_sorted() {
            properties.sort_by_key(|(key, _)| key);
        }
        for (key, value) in properties {
            self.member(key, value);
        }
    }

    fn member(&mut self, key: &str, value: &Json) {
        let mut value = value.clone();
        if self.style.is_sorted() {
            value.sort_keys();
        }
        put!(self.text, ",{}:{value}", Quoted(key));
    }

    fn optional(&mut self, key: &str, text: Option<&str>) {
        if let Some(text) = text {
            put!(self.text, ",\"{key}\":{}", Quoted(text));
        }
    }

    fn key(&mut self, key: &str) {
        put!(self.text, ",\"{key}\":");
    }

    fn list<T>(&mut self, items: &[T], mut print: impl FnMut(&mut Self, &T)) {
        self.text.push('[');
        for (index, item) in items.iter().enumerate() {
            if index > 0 {
                self.text.push(',');
            }
            print(self, item);
        }
        self.text.push(']');
    }
}

fn relative_name<'a>(full_name: &'a str, space: &str) -> &'a str {
    let (own_space, name) = split_name(full_name);
    let is_keyword = Kind::primitive(name).is_some()
        || ["record", "enum", "array", "map", "union", "fixed"].contains(&name);
    if own_space == space && !is_keyword { name } else { full_name }
}
