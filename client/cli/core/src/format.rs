//! Input and output formats: records, tables, JSON, CSV, templates and quantities.

pub(crate) mod csv;
pub(crate) mod encoding;
pub mod escape;
pub mod input;
pub mod output;
pub mod progress;
pub mod quantity;
pub(crate) mod template;

/// Parses `name=value`. Names may have dots, as Kafka writes them.
pub fn parse_setting(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.replace('.', "_"), value.to_owned())),
        _ => {
            Err(format!("`{text}` is not a setting; expected name=value, such as retention_ms=7d"))
        }
    }
}
