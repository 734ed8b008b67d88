//! A resolved file as `.proto` text.
//!
//! Type names are absolute, so that text and descriptors print alike. Messages keep their places,
//! counting those that maps and groups imply, because records name them by [index](super::indexes).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
};

use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, OneofDescriptor, ServiceDescriptor, Syntax,
    prost_types::{
        FieldDescriptorProto,
        field_descriptor_proto::{Label, Type},
    },
};

use super::{
    builtin,
    indexes::{PLACEHOLDER_SUFFIX, stands_for},
    options::{assignments, quote},
};
use crate::{
    SchemaError,
    error::{invalid_schema, too_large},
    json::put,
    limits::SCHEMA_BYTES_MAX,
};

const FIELD_NUMBER_MAX: i64 = (1 << 29) - 1;

type Printed = Result<(), SchemaError>;

/// Options are sorted in every style.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Style {
    /// Each map and group stands where its type belongs. Fingerprints depend on this text.
    InPlace,
    /// Like `InPlace`, with sorted imports, fields and enum values.
    Normalized,
    /// Like `InPlace`, with a placeholder for each implied type that precedes a declared one.
    Stored,
    /// Without what other printers change: built-in imports, and where oneofs and maps stand.
    Loose,
}

pub(super) fn print(file: &FileDescriptor, style: Style) -> Result<String, SchemaError> {
    let is_proto3 = file.syntax() == Syntax::Proto3;
    let mut printer =
        Printer { package: file.package_name(), text: String::new(), depth: 0, is_proto3, style };
    printer.header(file)?;
    let extensions: Vec<_> = file.extensions().collect();
    let mut scope = Scope::new(file.messages(), &[], &extensions);
    printer.extensions(&extensions, &mut scope)?;
    scope.declared().try_for_each(|message| printer.message(message))?;
    file.enums().try_for_each(|enumeration| printer.enumeration(&enumeration))?;
    file.services().try_for_each(|service| printer.service(&service))?;
    Ok(printer.text)
}

/// A field or an extension.
struct Member<'a> {
    proto: &'a FieldDescriptorProto,
    kind: Kind,
    options: DynamicMessage,
}

impl<'a> Member<'a> {
    fn field(field: &'a FieldDescriptor) -> Self {
        Self { proto: field.field_descriptor_proto(), kind: field.kind(), options: field.options() }
    }

    fn extension(field: &'a ExtensionDescriptor) -> Self {
        Self { proto: field.field_descriptor_proto(), kind: field.kind(), options: field.options() }
    }

    /// The message that is declared by this map or group.
    fn implied(&self) -> Option<&MessageDescriptor> {
        self.kind.as_message().filter(|it| it.is_map_entry() || self.proto.r#type() == Type::Group)
    }
}

/// A message at its index.
enum Slot {
    Declared(MessageDescriptor),
    /// By a map or a group.
    Implied(MessageDescriptor),
}

/// The messages of a file or a message that are not printed yet.
struct Scope {
    pending: VecDeque<Slot>,
    /// Each is printed once. Otherwise, a descriptor could make a group contain itself.
    implied: BTreeSet<String>,
}

impl Scope {
    fn new(
        messages: impl Iterator<Item = MessageDescriptor>,
        fields: &[FieldDescriptor],
        extensions: &[ExtensionDescriptor],
    ) -> Self {
        let members =
            fields.iter().map(Member::field).chain(extensions.iter().map(Member::extension));
        let used: BTreeSet<_> =
            members.filter_map(|member| Some(member.implied()?.full_name().to_owned())).collect();
        let is_implied = |message: &MessageDescriptor| used.contains(message.full_name());
        let messages: Vec<_> =
            messages.map(|it| (stands_for(&it).filter(is_implied), it)).collect();
        let placed: BTreeSet<_> =
            messages.iter().filter_map(|(it, _)| Some(it.as_ref()?.name().to_owned())).collect();
        let mut scope = Self { pending: VecDeque::new(), implied: BTreeSet::new() };
        let mut last = Vec::new();
        for (replaced, message) in messages {
            if !is_implied(&message) {
                scope.pending.push_back(replaced.map_or(Slot::Declared(message), Slot::Implied));
                continue;
            }
            scope.implied.insert(message.full_name().to_owned());
            // Beside placeholders, the position of a map means nothing: Java moves it to the front.
            if placed.is_empty() {
                scope.pending.push_back(Slot::Implied(message));
            } else if !placed.contains(message.name()) {
                last.push(Slot::Implied(message));
            }
        }
        scope.pending.extend(last);
        scope
    }

    fn declared(&self) -> impl Iterator<Item = &MessageDescriptor> {
        self.pending.iter().filter_map(|slot| match slot {
            Slot::Declared(message) => Some(message),
            Slot::Implied(_) => None,
        })
    }
}

struct Printer<'a> {
    package: &'a str,
    text: String,
    depth: usize,
    is_proto3: bool,
    style: Style,
}

impl Printer<'_> {
    fn header(&mut self, file: &FileDescriptor) -> Printed {
        self.line(format_args!("syntax = \"proto{}\";", 2 + u8::from(self.is_proto3)))?;
        if !file.package_name().is_empty() {
            self.line(format_args!("package {};", file.package_name()))?;
        }
        let proto = file.file_descriptor_proto();
        let [public, weak] =
            [&proto.public_dependency, &proto.weak_dependency].map(BTreeSet::from_iter);
        let mut imports: Vec<_> = proto.dependency.iter().zip(0..).collect();
        if self.style == Style::Loose {
            imports.retain(|(name, _)| !builtin::exists(name));
        }
        if matches!(self.style, Style::Normalized | Style::Loose) {
            imports.sort();
        }
        if !imports.is_empty() {
            self.text.push('\n');
        }
        for (name, index) in imports {
            let modifier = match (public.contains(&index), weak.contains(&index)) {
                (true, _) => "public ",
                (_, true) => "weak ",
                _ => "",
            };
            self.line(format_args!("import {modifier}{};", quote(name.as_bytes())))?;
        }
        let options = file.options();
        if !assignments(&options, self.package).is_empty() {
            self.text.push('\n');
        }
        self.options(&options)
    }

    fn message(&mut self, message: &MessageDescriptor) -> Printed {
        self.open(format_args!("message {}", message.name()))?;
        self.body(message)
    }

    fn body(&mut self, message: &MessageDescriptor) -> Printed {
        let proto = message.descriptor_proto();
        self.options(&message.options())?;
        let reserved = proto.reserved_range.iter().map(|it| (it.start(), i64::from(it.end()) - 1));
        self.ranges("reserved", reserved, FIELD_NUMBER_MAX)?;
        self.reserved_names(&proto.reserved_name)?;
        let ranges = proto.extension_range.iter().map(|it| (it.start(), i64::from(it.end()) - 1));
        self.ranges("extensions", ranges, FIELD_NUMBER_MAX)?;

        let declared = proto.field.iter().filter_map(|it| message.get_field_by_name(it.name()));
        let mut fields: Vec<_> = declared.collect();
        if self.style == Style::Normalized {
            fields.sort_by_key(FieldDescriptor::number);
        }
        if self.style == Style::Loose {
            fields.sort_by_key(|field| real_oneof(field).is_some());
        }
        let extensions: Vec<_> = message.child_extensions().collect();
        let mut scope = Scope::new(message.child_messages(), &fields, &extensions);
        if self.style == Style::Stored {
            self.placeholders(&mut scope)?;
        }
        self.fields(&fields, &mut scope)?;
        self.extensions(&extensions, &mut scope)?;
        scope.declared().try_for_each(|nested| self.message(nested))?;
        message.child_enums().try_for_each(|enumeration| self.enumeration(&enumeration))?;
        self.close()
    }

    /// If an implied type precedes a declared one, prints all declared types ahead of the fields.
    fn placeholders(&mut self, scope: &mut Scope) -> Printed {
        let is_declared = |slot: &Slot| matches!(slot, Slot::Declared(_));
        let count = scope.pending.iter().rposition(is_declared).map_or(0, |last| last + 1);
        if scope.pending.iter().take(count).all(is_declared) {
            return Ok(());
        }
        scope.pending.drain(..count).try_for_each(|slot| match slot {
            Slot::Declared(message) => self.message(&message),
            Slot::Implied(message) => {
                self.line(format_args!("// Keeps the indexes of the messages below."))?;
                self.line(format_args!("message {}{PLACEHOLDER_SUFFIX} {{}}", message.name()))
            }
        })
    }

    fn fields(&mut self, fields: &[FieldDescriptor], scope: &mut Scope) -> Printed {
        let mut oneofs = BTreeMap::<_, Vec<_>>::new();
        for field in fields {
            if let Some(oneof) = real_oneof(field) {
                oneofs.entry(oneof.name().to_owned()).or_default().push(Member::field(field));
            }
        }
        for field in fields {
            let Some(oneof) = real_oneof(field) else {
                let member = Member::field(field);
                self.make_way(&member, scope)?;
                self.member(&member, true)?;
                continue;
            };
            let Some(members) = oneofs.remove(oneof.name()) else { continue };
            members.iter().try_for_each(|member| self.make_way(member, scope))?;
            self.open(format_args!("oneof {}", oneof.name()))?;
            self.options(&oneof.options())?;
            members.iter().try_for_each(|member| self.member(member, false))?;
            self.close()?;
        }
        Ok(())
    }

    fn extensions(&mut self, extensions: &[ExtensionDescriptor], scope: &mut Scope) -> Printed {
        for run in extensions.chunk_by(|a, b| a.containing_message() == b.containing_message()) {
            run.iter().try_for_each(|it| self.make_way(&Member::extension(it), scope))?;
            self.open(format_args!("extend .{}", run[0].containing_message().full_name()))?;
            run.iter().try_for_each(|it| self.member(&Member::extension(it), true))?;
            self.close()?;
        }
        Ok(())
    }

    /// Before a map or a group, prints the messages that precede the next implied one.
    fn make_way(&mut self, member: &Member<'_>, scope: &mut Scope) -> Printed {
        let Some(implied) = member.implied() else { return Ok(()) };
        if !scope.implied.remove(implied.full_name()) {
            return Err(invalid_schema!(
                "`{}` belongs to another map or group; declare the field as `map<K, V>`",
                implied.full_name()
            ));
        }
        while self.style != Style::Loose
            && let Some(Slot::Declared(message)) = scope.pending.pop_front()
        {
            self.message(&message)?;
        }
        Ok(())
    }

    fn member(&mut self, member: &Member<'_>, has_label: bool) -> Printed {
        let (proto, kind) = (member.proto, &member.kind);
        let label = match proto.label() {
            _ if !has_label => "",
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if self.is_proto3 && !proto.proto3_optional() => "",
            Label::Optional => "optional ",
        };
        let mut options = assignments(&member.options, self.package);
        let json_name = proto.json_name.as_ref().filter(|_| proto.extendee.is_none());
        if let Some(name) = json_name.filter(|name| **name != camel_case(proto.name())) {
            options.insert(0, format!("json_name = {}", quote(name.as_bytes())));
        }
        if let Some(default) = &proto.default_value {
            let value = match kind {
                Kind::String => quote(default.as_bytes()),
                // A descriptor holds bytes already escaped.
                Kind::Bytes => format!("\"{default}\""),
                Kind::Float | Kind::Double => default
                    .parse::<f64>()
                    .map_or_else(|_| default.clone(), |it| format!("{it:?}").to_lowercase()),
                _ => default.clone(),
            };
            options.insert(0, format!("default = {value}"));
        }
        let (name, end) = (proto.name(), format!("= {}{}", proto.number(), bracketed(&options)));
        match member.implied() {
            Some(entry) if entry.is_map_entry() => {
                let types: Vec<_> = entry.fields().map(|field| type_name(&field.kind())).collect();
                self.line(format_args!("map<{}> {name} {end};", types.join(", ")))
            }
            Some(group) => {
                self.open(format_args!("{label}group {} {end}", group.name()))?;
                self.body(group)
            }
            None => self.line(format_args!("{label}{} {name} {end};", type_name(kind))),
        }
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) -> Printed {
        let proto = enumeration.enum_descriptor_proto();
        self.open(format_args!("enum {}", enumeration.name()))?;
        self.options(&enumeration.options())?;
        let reserved = proto.reserved_range.iter().map(|it| (it.start(), it.end().into()));
        self.ranges("reserved", reserved, i32::MAX.into())?;
        self.reserved_names(&proto.reserved_name)?;
        let declared = proto.value.iter().filter_map(|it| enumeration.get_value_by_name(it.name()));
        let mut values: Vec<_> = declared.collect();
        // The first value is the default, so it stays first.
        if let (true, [_, rest @ ..]) = (self.style == Style::Normalized, &mut values[..]) {
            rest.sort_by_key(prost_reflect::EnumValueDescriptor::number);
        }
        for value in values {
            let options = bracketed(&assignments(&value.options(), self.package));
            self.line(format_args!("{} = {}{options};", value.name(), value.number()))?;
        }
        self.close()
    }

    fn service(&mut self, service: &ServiceDescriptor) -> Printed {
        self.open(format_args!("service {}", service.name()))?;
        self.options(&service.options())?;
        for method in service.methods() {
            let stream = |is_stream| if is_stream { "stream " } else { "" };
            self.open(format_args!(
                "rpc {}({}.{}) returns ({}.{})",
                method.name(),
                stream(method.is_client_streaming()),
                method.input().full_name(),
                stream(method.is_server_streaming()),
                method.output().full_name()
            ))?;
            self.options(&method.options())?;
            self.close()?;
        }
        self.close()
    }

    fn ranges(
        &mut self,
        word: &str,
        ranges: impl Iterator<Item = (i32, i64)>,
        max: i64,
    ) -> Printed {
        let mut ranges: Vec<_> = ranges.collect();
        if self.style == Style::Normalized {
            ranges.sort_unstable();
        }
        ranges.into_iter().try_for_each(|(first, last)| match last {
            _ if last == i64::from(first) => self.line(format_args!("{word} {first};")),
            _ if last >= max => self.line(format_args!("{word} {first} to max;")),
            _ => self.line(format_args!("{word} {first} to {last};")),
        })
    }

    fn reserved_names(&mut self, names: &[String]) -> Printed {
        let mut names: Vec<_> = names.iter().map(|name| quote(name.as_bytes())).collect();
        if self.style == Style::Normalized {
            names.sort();
        }
        names.iter().try_for_each(|name| self.line(format_args!("reserved {name};")))
    }

    fn options(&mut self, options: &DynamicMessage) -> Printed {
        let options = assignments(options, self.package);
        options.iter().try_for_each(|option| self.line(format_args!("option {option};")))
    }

    fn open(&mut self, head: fmt::Arguments<'_>) -> Printed {
        if self.depth == 0 {
            self.text.push('\n');
        }
        self.line(format_args!("{head} {{"))?;
        self.depth += 1;
        Ok(())
    }

    fn close(&mut self) -> Printed {
        self.depth -= 1;
        self.line(format_args!("}}"))
    }

    fn line(&mut self, line: fmt::Arguments<'_>) -> Printed {
        put!(self.text, "{:1$}{line}\n", "", 2 * self.depth);
        if self.text.len() > SCHEMA_BYTES_MAX {
            return Err(too_large!(
                "the printed schema exceeds {SCHEMA_BYTES_MAX} bytes; split it with references"
            ));
        }
        Ok(())
    }
}

fn real_oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|_| !field.field_descriptor_proto().proto3_optional())
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(enumeration) => format!(".{}", enumeration.full_name()),
        scalar => format!("{scalar:?}"),
    }
}

/// The default of `json_name`.
fn camel_case(name: &str) -> String {
    let mut parts = name.split('_');
    let mut text = parts.next().unwrap_or("").to_owned();
    for mut characters in parts.map(str::chars) {
        text.extend(characters.next().map(|first| first.to_ascii_uppercase()));
        text.extend(characters);
    }
    text
}
