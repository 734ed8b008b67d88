//! The bounds on schemas and payloads.

use crate::{Dependency, SchemaError, error::too_large};

/// The text of one schema, both as given and as stored.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// A schema with all its dependencies.
pub const TOTAL_BYTES_MAX: usize = 8 << 20;
pub const DEPENDENCIES_MAX: usize = 200;
/// Types, messages or subschemas written inside each other.
pub const NESTING_MAX: usize = 64;
/// A full name, or the URL of an `$id`.
pub const NAME_BYTES_MAX: usize = 512;
/// The types and fields, declarations or subschemas of a schema and its dependencies.
pub const ELEMENTS_MAX: usize = 50_000;
/// Records, messages, arrays and maps inside each other in a payload.
pub const DATA_NESTING_MAX: usize = 100;
/// The values of a JSON text that is held as a tree: a schema, or the input of `encode`.
pub const JSON_VALUES_MAX: usize = 250_000;
/// What `decode` and `encode` return. Small inputs have a lower bound: 4 MiB plus 32 times their size.
pub const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// The reasons that one compatibility check returns.
pub const REASONS_MAX: usize = 20;

pub(crate) fn output_bytes(input_bytes: usize) -> usize {
    input_bytes.saturating_mul(32).saturating_add(4 << 20).min(OUTPUT_BYTES_MAX)
}

pub(crate) fn check_sizes(text: &str, dependencies: &[Dependency<'_>]) -> Result<(), SchemaError> {
    if dependencies.len() > DEPENDENCIES_MAX {
        return Err(too_large!(
            "the schema has more than {DEPENDENCIES_MAX} dependencies; merge some of them"
        ));
    }
    let sizes = dependencies.iter().map(|dependency| dependency.text.len()).chain([text.len()]);
    if let Some(size) = sizes.clone().find(|size| *size > SCHEMA_BYTES_MAX) {
        return Err(too_large!(
            "a schema of {size} bytes exceeds the limit of {SCHEMA_BYTES_MAX}; split it with references"
        ));
    }
    if sizes.sum::<usize>() > TOTAL_BYTES_MAX {
        return Err(too_large!(
            "the schema and its dependencies exceed {TOTAL_BYTES_MAX} bytes; drop unused references"
        ));
    }
    Ok(())
}

pub(crate) fn check_nesting(depth: usize) -> Result<(), SchemaError> {
    if depth > NESTING_MAX {
        return Err(too_large!(
            "the schema is nested more than {NESTING_MAX} deep; define inner types separately"
        ));
    }
    Ok(())
}

pub(crate) fn check_data_nesting(depth: usize) -> Result<(), SchemaError> {
    if depth > DATA_NESTING_MAX {
        return Err(too_large!("the data is nested more than {DATA_NESTING_MAX} deep; flatten it"));
    }
    Ok(())
}

pub(crate) fn check_name(bytes: usize) -> Result<(), SchemaError> {
    if bytes > NAME_BYTES_MAX {
        return Err(too_large!("a name is longer than {NAME_BYTES_MAX} bytes; shorten it"));
    }
    Ok(())
}

pub(crate) fn check_output(bytes: usize, bytes_max: usize) -> Result<(), SchemaError> {
    if bytes > bytes_max {
        return Err(too_large!("the result would exceed {bytes_max} bytes; use smaller records"));
    }
    Ok(())
}
