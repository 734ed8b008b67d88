//! Avro's schema resolution as a verdict, which agrees with Java's `SchemaCompatibility`.

use std::{collections::BTreeMap, mem::discriminant};

use super::{Avro, Field, Kind, Type, TypeId, split_name};
use crate::compatibility::Report;

impl Avro {
    pub(crate) fn reads<'a>(&'a self, writer: &'a Self, report: &mut Report<'a>) -> bool {
        Check { reader: self, writer, report, verdicts: BTreeMap::new() }
            .pair(self.root, writer.root)
    }
}

struct Check<'a, 'r> {
    reader: &'a Avro,
    writer: &'a Avro,
    report: &'r mut Report<'a>,
    /// A pair that is still being checked counts as compatible, which ends recursion.
    verdicts: BTreeMap<(TypeId, TypeId), bool>,
}

impl<'a> Check<'a, '_> {
    fn pair(&mut self, reader: TypeId, writer: TypeId) -> bool {
        if let Some(verdict) = self.verdicts.get(&(reader, writer)) {
            return *verdict;
        }
        if !self.report.enter() {
            return false;
        }
        self.verdicts.insert((reader, writer), true);
        let verdict = match (&self.reader.types[reader].kind, &self.writer.types[writer].kind) {
            (_, Kind::Union(branches)) => {
                branches.iter().fold(true, |all, branch| all & self.pair(reader, *branch))
            }
            (Kind::Union(branches), _) => self.any_branch(branches, writer),
            _ => self.single(&self.reader.types[reader], &self.writer.types[writer]),
        };
        self.verdicts.insert((reader, writer), verdict);
        self.report.leave();
        verdict
    }

    fn any_branch(&mut self, branches: &[TypeId], writer: TypeId) -> bool {
        let (written, mark) = (&self.writer.types[writer], self.report.mark());
        for &branch in branches {
            let read = &self.reader.types[branch];
            if !self.report.spend(1 + read.named.as_ref().map_or(0, |named| named.aliases.len())) {
                return false;
            }
            if kinds_match(read, written) && names_match(read, written) && self.pair(branch, writer)
            {
                self.report.rewind(mark);
                return true;
            }
        }
        if self.report.mark() > mark {
            return false;
        }
        self.report.refuse(format_args!(
            "no branch of the reader's union reads the writer's `{}`; add one",
            written.name()
        ))
    }

    fn single(&mut self, reader: &'a Type, writer: &'a Type) -> bool {
        let (read, written) = (reader.name(), writer.name());
        if !kinds_match(reader, writer) {
            return self.report.refuse(format_args!(
                "the reader's `{read}` cannot read the writer's `{written}`; use a union of both, \
                 or a new field"
            ));
        }
        self.report.spend(reader.named.as_ref().map_or(0, |named| named.aliases.len()));
        if !names_match(reader, writer) {
            return self.report.refuse(format_args!(
                "the reader's `{read}` is named `{written}` by the writer; add that as an alias"
            ));
        }
        match (&reader.kind, &writer.kind) {
            (Kind::Array(reader), Kind::Array(writer)) | (Kind::Map(reader), Kind::Map(writer)) => {
                self.pair(*reader, *writer)
            }
            (Kind::Fixed(reader), Kind::Fixed(writer)) if reader != writer => {
                self.report.refuse(format_args!(
                    "`{read}` has {reader} bytes for the reader and {writer} for the writer; keep \
                     the size"
                ))
            }
            (Kind::Enum { index, default: None, .. }, Kind::Enum { symbols, .. }) => {
                self.report.spend(symbols.len());
                symbols.iter().find(|symbol| !index.contains_key(*symbol)).is_none_or(|symbol| {
                    self.report.refuse(format_args!(
                        "the reader's `{read}` lacks the symbol `{symbol}`; add it, or give the \
                         enum a default"
                    ))
                })
            }
            (Kind::Record { fields, .. }, Kind::Record { fields: written, index, .. }) => {
                fields.iter().fold(true, |all, field| {
                    self.report.path.push(&field.name);
                    let verdict = self.field(field, written, index);
                    self.report.path.pop();
                    all & verdict
                })
            }
            _ => true,
        }
    }

    fn field(&mut self, field: &Field, written: &[Field], index: &BTreeMap<String, usize>) -> bool {
        if !self.report.spend(1 + field.aliases.len()) {
            return false;
        }
        let aliases = field.aliases.iter().filter(|alias| **alias != field.name);
        let mut matches = aliases.chain([&field.name]).filter_map(|name| index.get(name));
        match (matches.next(), matches.next()) {
            (Some(position), None) => self.pair(field.type_id, written[*position].type_id),
            (None, _) if field.default.is_some() => true,
            (None, _) => self.report.refuse(format_args!(
                "the reader's field `{}` is missing from the writer and has no default; give it one",
                field.name
            )),
            _ => self.report.refuse(format_args!(
                "the reader's field `{}` matches several of the writer's; remove an alias",
                field.name
            )),
        }
    }
}

fn kinds_match(reader: &Type, writer: &Type) -> bool {
    discriminant(&reader.kind) == discriminant(&writer.kind)
        || matches!(
            (&reader.kind, &writer.kind),
            (Kind::Long, Kind::Int)
                | (Kind::Float, Kind::Int | Kind::Long)
                | (Kind::Double, Kind::Int | Kind::Long | Kind::Float)
                | (Kind::Bytes, Kind::String)
                | (Kind::String, Kind::Bytes)
        )
}

/// Namespaces are ignored, except in aliases.
fn names_match(reader: &Type, writer: &Type) -> bool {
    let (Some(reader), Some(writer)) = (&reader.named, &writer.named) else { return true };
    split_name(&reader.full_name).1 == split_name(&writer.full_name).1
        || reader.aliases.contains(&writer.full_name)
}
