//! Input and output formats: records, tables, JSON, CSV, templates and quantities.

pub(crate) mod encoding;
pub mod escape;
pub mod input;
pub mod output;
pub mod progress;
pub mod quantity;
pub(crate) mod template;

pub(crate) use tidemark_formats::csv;
pub use tidemark_formats::topic_changes::parse_setting;
