//! Decides which input is decoded as text, and reads whole files of text, such as schemas.

use std::{
    fs::File,
    io::{self, Cursor, Read},
    path::Path,
};

use tidemark_text::{Mark, Reader};

use super::{InputOptions, Remark, Shape};
use crate::exit::{CliError, Exit};

/// Reads a text file of at most `bytes_max` bytes. `-` is standard input.
pub fn read_text(path: &Path, bytes_max: usize) -> Result<String, CliError> {
    let read = if path == Path::new("-") {
        tidemark_text::read_from(io::stdin().lock(), bytes_max)
    } else {
        File::open(path).and_then(|file| tidemark_text::read_from(file, bytes_max))
    };
    read.map_err(|error| {
        let exit = match error.kind() {
            io::ErrorKind::NotFound => Exit::NotFound,
            io::ErrorKind::FileTooLarge => Exit::Usage,
            _ => Exit::Error,
        };
        CliError::new(exit, format!("cannot read {}: {error}", path.display()))
    })
}

/// The input as it is to be split into records.
pub(super) struct Decoded<'a> {
    pub(super) reader: Box<dyn Read + 'a>,
    pub(super) remark: Option<Remark>,
    pub(super) is_text: bool,
}

/// Tables and JSON values are always text. Lines and the dumps of kcat may be binary, so they are
/// text only if they begin with a byte-order mark.
pub(super) fn decode<'a>(
    mut input: impl Read + 'a,
    options: &InputOptions,
) -> io::Result<Decoded<'a>> {
    let head = read_mark(&mut input)?;
    let mark = Mark::of(&head);
    let is_raw = options.key_delimiter.is_none() && !options.literal.value;
    let (is_text, remark) = match (&options.shape, mark) {
        (Shape::Csv(_) | Shape::JsonValues(_), _) => (true, None),
        (Shape::Delimited(_) | Shape::Whole, _) if is_raw => (false, None),
        (Shape::Lines, Some(Mark::Utf8)) if is_raw => (false, Some(Remark::ByteOrderMark)),
        (Shape::Lines, Some(Mark::Utf16)) if is_raw => (true, Some(Remark::Utf16)),
        _ => (mark.is_some(), None),
    };
    let input = Cursor::new(head).chain(input);
    let reader: Box<dyn Read + 'a> =
        if is_text { Box::new(Reader::new(input)) } else { Box::new(input) };
    Ok(Decoded { reader, remark, is_text })
}

/// Reads as many bytes as a mark has, but only one if that is ASCII: a person may be typing.
fn read_mark(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.by_ref().take(1).read_to_end(&mut head)?;
    if !head.is_ascii() {
        input.take(Mark::BYTES_MAX as u64 - 1).read_to_end(&mut head)?;
    }
    Ok(head)
}
