//! Reads a whole file of text, such as a schema.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use super::{binary::is_legacy_text, charset::TextReader};
use crate::{
    exit::{CliError, Exit},
    format::quantity,
};

/// Takes UTF-8, and UTF-16 with a byte-order mark. `-` is standard input.
pub fn read_text(path: &Path, bytes_max: usize) -> Result<String, CliError> {
    let failed =
        |exit, why: String| CliError::new(exit, format!("cannot read {}: {why}", path.display()));
    let unreadable = |error: io::Error| {
        let exit =
            if error.kind() == io::ErrorKind::NotFound { Exit::NotFound } else { Exit::Error };
        failed(exit, error.to_string())
    };
    let file: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        Box::new(File::open(path).map_err(unreadable)?)
    };
    let mut bytes = Vec::new();
    let mut reader = TextReader::new(file, false).take(bytes_max as u64 + 1);
    reader.read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > bytes_max {
        return Err(failed(
            Exit::Usage,
            format!("it exceeds the limit of {}", quantity::bytes(bytes_max as u64)),
        ));
    }
    if bytes.contains(&0) {
        return Err(failed(Exit::Error, "it is not text".to_owned()).with_hint("save it as UTF-8"));
    }
    String::from_utf8(bytes).map_err(|error| {
        let (bytes, valid) = (error.as_bytes(), error.utf8_error().valid_up_to());
        let line = bytes[..valid].split(|byte| *byte == b'\n').count();
        let hint = if is_legacy_text(bytes) {
            "convert it with `iconv -f WINDOWS-1252 -t UTF-8`"
        } else {
            "save it as UTF-8"
        };
        failed(Exit::Error, format!("line {line} is not UTF-8")).with_hint(hint)
    })
}
