//! Checks made before `protox` and `prost-reflect` see a file. Both recurse and allocate without
//! bounds, and assume that a descriptor comes from a compiler.

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

use crate::{
    SchemaError,
    budget::Budget,
    error::{invalid_schema, too_large, unsupported},
    limits,
};

/// Each part of an option's name is a level of nesting in its value.
const NAME_PARTS_MAX: usize = 24;
/// Every field is compared with every range.
const RANGES_MAX: usize = 1000;

/// Counts tokens and nesting, outside strings and comments.
pub(super) fn check_text(text: &str, tokens: &mut Budget) -> Result<(), SchemaError> {
    let (mut rest, mut closers, mut dots) = (text.as_bytes(), Vec::new(), 0);
    // The last byte that began a token, other than a comment.
    let mut previous = b';';
    let is_word = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
    while let Some(first) = rest.first() {
        let length = match rest {
            [b'/', b'/', ..] | [b'#', ..] => rest.iter().take_while(|it| **it != b'\n').count(),
            [b'/', b'*', inside @ ..] => 2 + comment_length(inside)?,
            [b'"' | b'\'', inside @ ..] => 1 + string_length(inside, *first)?,
            _ if is_word(&first) => {
                let length = rest.iter().take_while(is_word).count();
                limits::check_name(length).map(|()| length)?
            }
            _ => 1,
        };
        match first {
            b'{' | b'[' | b'<' => closers.push(first + 2),
            b'}' | b']' | b'>' if closers.pop() != Some(*first) => {
                let line = text[..text.len() - rest.len()].matches('\n').count() + 1;
                let closer = char::from(*first);
                return Err(invalid_schema!("line {line}: `{closer}` has no opening bracket"));
            }
            b'.' => dots += 1,
            b'=' | b';' | b',' | b':' => dots = 0,
            // A word begins a new name, unless it continues one as in `a.b` or `a.(b)`.
            _ if is_word(&first) && !b".(".contains(&previous) => dots = 0,
            _ => {}
        }
        if !first.is_ascii_whitespace() && !b"/#".contains(first) {
            previous = *first;
        }
        if dots > NAME_PARTS_MAX {
            return Err(too_large!("a name has more than {NAME_PARTS_MAX} parts; shorten it"));
        }
        limits::check_nesting(closers.len())?;
        tokens.spend(usize::from(!first.is_ascii_whitespace()))?;
        rest = &rest[length..];
    }
    Ok(())
}

fn comment_length(inside: &[u8]) -> Result<usize, SchemaError> {
    let end = inside.windows(2).position(|pair| pair == b"*/" || pair == b"/*");
    let end = end.filter(|end| inside[*end] == b'*');
    end.map(|end| end + 2).ok_or_else(|| invalid_schema!("a `/*` comment is not closed; add `*/`"))
}

fn string_length(inside: &[u8], quote: u8) -> Result<usize, SchemaError> {
    let mut is_escaped = false;
    for (at, byte) in inside.iter().take_while(|byte| ![0, b'\n'].contains(byte)).enumerate() {
        if *byte == quote && !is_escaped {
            return Ok(at + 1);
        }
        is_escaped = *byte == b'\\' && !is_escaped;
    }
    Err(invalid_schema!("a string does not end on its line; add the closing quote"))
}

pub(super) struct Guard<'a> {
    pub(super) elements: &'a mut Budget,
}

impl Guard<'_> {
    pub(super) fn file(&mut self, file: &FileDescriptorProto) -> Result<(), SchemaError> {
        if !["", "proto2", "proto3"].contains(&file.syntax()) {
            return Err(editions());
        }
        let scope = file.package().len();
        if scope > 0 {
            file.package().split('.').try_for_each(|part| self.name(part, scope))?;
        }
        for message in &file.message_type {
            // A redefinition would change how the options of every file are encoded.
            if file.package() == "google.protobuf" && message.name().ends_with("Options")
                || file.package() == "google" && message.name() == "protobuf"
                || scope == 0 && message.name() == "google"
            {
                return Err(invalid_schema!("`{}` is built in; import it", message.name()));
            }
            self.message(message, scope, 0)?;
        }
        file.enum_type.iter().try_for_each(|it| self.enumeration(it, scope))?;
        file.extension.iter().try_for_each(|it| self.field(it, scope, 0))?;
        for service in &file.service {
            self.name(service.name(), scope)?;
            let scope = scope + service.name().len();
            service.method.iter().try_for_each(|method| self.name(method.name(), scope))?;
        }
        self.elements.spend(file.dependency.len())
    }

    fn message(
        &mut self,
        message: &DescriptorProto,
        scope: usize,
        depth: usize,
    ) -> Result<(), SchemaError> {
        limits::check_nesting(depth)?;
        self.name(message.name(), scope)?;
        let scope = scope + 1 + message.name().len();
        check_ranges(message.reserved_range.len() + message.extension_range.len())?;
        check_map_entry(message)?;
        message.oneof_decl.iter().try_for_each(|oneof| self.name(oneof.name(), scope))?;
        message.field.iter().try_for_each(|it| self.field(it, scope, message.oneof_decl.len()))?;
        message.extension.iter().try_for_each(|it| self.field(it, scope, 0))?;
        message.enum_type.iter().try_for_each(|it| self.enumeration(it, scope))?;
        message.nested_type.iter().try_for_each(|it| self.message(it, scope, depth + 1))
    }

    fn enumeration(&mut self, it: &EnumDescriptorProto, scope: usize) -> Result<(), SchemaError> {
        self.name(it.name(), scope)?;
        check_ranges(it.reserved_range.len())?;
        if it.value.is_empty() {
            return Err(invalid_schema!("the enum `{}` has no values; add one", it.name()));
        }
        it.value.iter().try_for_each(|value| self.name(value.name(), scope))
    }

    fn field(
        &mut self,
        field: &FieldDescriptorProto,
        scope: usize,
        oneofs: usize,
    ) -> Result<(), SchemaError> {
        self.name(field.name(), scope)?;
        limits::check_name(field.json_name().len())?;
        // `prost-reflect` panics on an octal escape above 255, and on `\x` before non-ASCII text.
        let escapes = field.default_value().replace(r"\\", "  ");
        let is_too_large = |it: &[u8]| matches!(it, [b'\\', b'4'..=b'7', b'0'..=b'7', b'0'..=b'7']);
        let is_invalid = !escapes.is_ascii() || escapes.as_bytes().windows(4).any(is_too_large);
        if field.r#type() == Type::Bytes && is_invalid {
            return Err(invalid_schema!("the default of `{}` has an invalid escape", field.name()));
        }
        let is_named = matches!(field.r#type(), Type::Message | Type::Enum | Type::Group);
        if is_named && field.type_name().is_empty()
            || field.oneof_index.is_some_and(|it| !usize::try_from(it).is_ok_and(|it| it < oneofs))
        {
            return Err(invalid_schema!("the field `{}` lacks its type or oneof", field.name()));
        }
        Ok(())
    }

    fn name(&mut self, name: &str, scope: usize) -> Result<(), SchemaError> {
        self.elements.spend(1)?;
        limits::check_name(scope + name.len())?;
        let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if is_valid { Ok(()) } else { Err(invalid_schema!("`{name}` is no valid name")) }
    }
}

pub(super) fn editions() -> SchemaError {
    unsupported!("Protobuf editions are not supported; use `syntax = \"proto3\"` or proto2")
}

fn check_ranges(count: usize) -> Result<(), SchemaError> {
    if count > RANGES_MAX {
        return Err(too_large!("a type has more than {RANGES_MAX} ranges of numbers; merge them"));
    }
    Ok(())
}

fn check_map_entry(message: &DescriptorProto) -> Result<(), SchemaError> {
    let is_entry = message.options.as_ref().is_some_and(|options| {
        let mut names = options.uninterpreted_option.iter().flat_map(|option| &option.name);
        options.map_entry() || names.any(|name| name.name_part == "map_entry")
    });
    let is_well_formed = matches!(&message.field[..], [key, value]
        if (key.number(), value.number()) == (1, 2)
            && key.label() != Label::Repeated
            && value.label() != Label::Repeated
            && key.type_name().is_empty()
            && !matches!(key.r#type(), Type::Float | Type::Double | Type::Bytes));
    if is_entry && !is_well_formed {
        return Err(invalid_schema!("`{}` is no valid map entry; use `map<K, V>`", message.name()));
    }
    Ok(())
}
