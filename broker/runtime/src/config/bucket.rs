//! The kinds of values that only the bucket's settings have.

use std::path::PathBuf;

use super::value::{Kind, OptionalDirPath, Switch};

/// `true`, `false`, or `auto` to leave it to the broker.
#[derive(Debug)]
pub struct AutoSwitch;

impl Kind for AutoSwitch {
    type Value = Option<bool>;
    const PLACEHOLDER: &'static str = "BOOL";

    fn parse(text: &str) -> Result<Option<bool>, String> {
        if text == "auto" {
            return Ok(None);
        }
        Switch::parse(text)
            .map(Some)
            .map_err(|_| format!("must be true, false or auto, not `{text}`"))
    }

    fn render(value: &Option<bool>) -> String {
        value.as_ref().map_or_else(|| "auto".to_owned(), Switch::render)
    }
}

/// A path to a file, or none: the empty text.
#[derive(Debug)]
pub struct OptionalFilePath;

impl Kind for OptionalFilePath {
    type Value = Option<PathBuf>;
    const PLACEHOLDER: &'static str = "FILE";

    fn parse(text: &str) -> Result<Option<PathBuf>, String> {
        OptionalDirPath::parse(text)
    }

    fn render(value: &Option<PathBuf>) -> String {
        OptionalDirPath::render(value)
    }
}
