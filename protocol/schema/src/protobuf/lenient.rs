//! What Confluent's registry accepts although `protoc` does not.

use std::collections::BTreeSet;

use prost_reflect::{
    DescriptorPool,
    prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption},
};

use super::builtin;

/// How `.proto` text is read. Each is tried if the one before fails.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Leniency {
    Strict,
    /// Built-in files need no import. Kafka Connect relies on that for `confluent.field_meta`.
    ImpliedImports,
    /// Custom options and unknown imports are skipped too. Neither changes a record.
    NoCustomOptions,
}

/// The built-in files whose types or options the text names. `pool` may have them under other paths.
pub(super) fn implied_imports(text: &str, pool: &DescriptorPool) -> BTreeSet<String> {
    let names = text.split(|it: char| !it.is_ascii_alphanumeric() && !"._".contains(it));
    let path = |name: &str| {
        let (name, path) = (name.trim_matches('.'), builtin::declaring(name.trim_matches('.'))?);
        Some(pool.get_message_by_name(name).map_or(path, |it| it.parent_file().name().to_owned()))
    };
    names.filter_map(path).collect()
}

pub(super) fn retain_imports(file: &mut FileDescriptorProto, is_known: impl Fn(&str) -> bool) {
    let public = BTreeSet::from_iter(std::mem::take(&mut file.public_dependency));
    file.weak_dependency.clear();
    let imports = std::mem::take(&mut file.dependency).into_iter().zip(0..);
    for ((name, old), new) in imports.filter(|(name, _)| is_known(name)).zip(0..) {
        file.public_dependency.extend(public.contains(&old).then_some(new));
        file.dependency.push(name);
    }
}

/// Each kind of declaration has its own type of options.
macro_rules! strip {
    ($declarations:expr) => {
        for options in $declarations.into_iter().filter_map(|it| it.options.as_mut()) {
            options.uninterpreted_option.retain(is_standard);
        }
    };
}

fn is_standard(option: &UninterpretedOption) -> bool {
    option.name.iter().all(|part| !part.is_extension)
}

/// The nesting of the file must have been checked.
pub(super) fn strip_custom_options(file: &mut FileDescriptorProto) {
    strip!([&mut *file]);
    strip!(&mut file.extension);
    strip!(&mut file.service);
    strip!(file.service.iter_mut().flat_map(|service| &mut service.method));
    strip_types(&mut file.message_type, &mut file.enum_type);
}

fn strip_types(messages: &mut [DescriptorProto], enums: &mut [EnumDescriptorProto]) {
    strip!(enums.iter_mut().flat_map(|enumeration| &mut enumeration.value));
    strip!(enums);
    strip!(&mut *messages);
    for message in messages {
        strip!(message.field.iter_mut().chain(&mut message.extension));
        strip!(&mut message.oneof_decl);
        strip!(&mut message.extension_range);
        strip_types(&mut message.nested_type, &mut message.enum_type);
    }
}
