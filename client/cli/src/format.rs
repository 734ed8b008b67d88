//! Input and output formats: records, tables, JSON, CSV, templates and quantities.

pub(crate) mod csv;
pub(crate) mod encoding;
pub(crate) mod escape;
pub(crate) mod input;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod quantity;
pub(crate) mod template;
