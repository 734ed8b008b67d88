//! Whether one file reads what another wrote: messages by name, and fields by number.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

use super::{
    Protobuf,
    table::{Field, Form, Message},
};
use crate::compatibility::Report;

impl Protobuf {
    pub(crate) fn reads<'a>(&'a self, writer: &'a Self, report: &mut Report<'a>) -> bool {
        if self.package != writer.package {
            return report.refuse(format_args!(
                "the reader's package is `{}` and the writer's `{}`; keep the package",
                self.package, writer.package
            ));
        }
        let mut check = Check { reader: self, writer, report };
        let mut verdict = true;
        for written in writer.table.messages.iter().filter(|it| it.form != Form::MapEntry) {
            check.report.path = vec![&written.name];
            verdict &= match self.by_name.get(&written.name) {
                Some(id) => check.message(&self.table.messages[*id], written),
                // An imported message matters only while a field has it as its type.
                None if written.indexes.is_empty() => true,
                None => check.report.refuse(format_args!("the reader lacks this message; keep it")),
            };
        }
        verdict
    }
}

struct Check<'a, 'r> {
    reader: &'a Protobuf,
    writer: &'a Protobuf,
    report: &'r mut Report<'a>,
}

impl<'a> Check<'a, '_> {
    fn message(&mut self, reader: &'a Message, writer: &'a Message) -> bool {
        let mut verdict = self.oneofs(reader, writer);
        let removed = writer.fields.iter().filter(|field| reader.field(field.number).is_none());
        for field in reader.fields.iter().chain(removed) {
            self.report.path.push(&field.name);
            let pair = [reader, writer].map(|message| message.field(field.number));
            let is_required = pair.map(|field| field.is_some_and(|it| it.label == Label::Required));
            if is_required[0] != is_required[1] {
                verdict = self.report.refuse(format_args!(
                    "the field {} is required only by the {}; never add or remove `required`",
                    field.number,
                    if is_required[0] { "reader" } else { "writer" }
                ));
            }
            if let [Some(reader), Some(writer)] = pair {
                verdict &= self.field(reader, writer);
            }
            self.report.path.pop();
        }
        verdict
    }

    fn field(&mut self, reader: &Field, writer: &Field) -> bool {
        let tables = (&self.reader.table, &self.writer.table);
        // The name of a map's entry follows the field's, which may change.
        if let (Some(read), Some(written)) = (tables.0.entry_of(reader), tables.1.entry_of(writer))
        {
            return self.field(read.0, written.0) && self.field(read.1, written.1);
        }
        let read = tables.0.message_of(reader).map(|message| &message.name);
        let written = tables.1.message_of(writer).map(|message| &message.name);
        if read != written || encoding(reader.kind) != encoding(writer.kind) {
            return self.report.refuse(format_args!(
                "the reader's `{}` cannot read the writer's `{}`; use a new field number",
                read.unwrap_or(&reader.type_name()),
                written.unwrap_or(&writer.type_name())
            ));
        }
        if reader.is_repeated() != writer.is_repeated() && reader.is_packable() {
            return self.report.refuse(format_args!(
                "the field is repeated on one side only, and numbers may be packed; use a new \
                 field number"
            ));
        }
        true
    }

    fn oneofs(&mut self, reader: &Message, writer: &Message) -> bool {
        let names: BTreeSet<_> = reader.oneofs.iter().collect();
        let (mut verdict, mut first_members) = (true, BTreeMap::new());
        for written in &writer.fields {
            let oneof = reader.field(written.number).and_then(|field| field.oneof);
            if let Some(oneof) = oneof {
                let first: &Field = first_members.entry(oneof).or_insert(written);
                let were_exclusive = first.oneof.is_some() && first.oneof == written.oneof;
                if first.number != written.number && !were_exclusive {
                    verdict = self.report.refuse(format_args!(
                        "the writer may set both `{}` and `{}`, of which the reader's oneof `{}` \
                         keeps one; use new field numbers",
                        first.name, written.name, reader.oneofs[oneof]
                    ));
                }
            } else if let Some(name) = written.oneof.map(|oneof| &writer.oneofs[oneof])
                && names.contains(name)
            {
                verdict = self.report.refuse(format_args!(
                    "the reader's oneof `{name}` lacks the field `{}`; keep it",
                    written.name
                ));
            }
        }
        verdict
    }
}

/// One type stands for all those that read each other's values.
fn encoding(kind: Type) -> Type {
    match kind {
        Type::Int64 | Type::Uint32 | Type::Uint64 | Type::Bool | Type::Enum => Type::Int32,
        Type::Sint64 => Type::Sint32,
        Type::Sfixed32 => Type::Fixed32,
        Type::Sfixed64 => Type::Fixed64,
        Type::Bytes => Type::String,
        other => other,
    }
}
