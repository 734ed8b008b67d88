//! Notices that tell the user how the input was interpreted.

use std::fmt;

use crate::format::quantity::counted;

/// Something about the input that its author may not know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Remark {
    Utf16,
    ByteOrderMark,
    CarriageReturns,
    Comments {
        lines: usize,
    },
    /// The first column names of a header that the user has not chosen.
    Header {
        names: Vec<String>,
        omitted: usize,
    },
    GeneratedNames(Vec<String>),
    RepeatedHeader,
    QuotesInTsv,
}

impl fmt::Display for Remark {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Utf16 => out.write_str(
                "the input is UTF-16; its lines are sent as UTF-8 (-D '\\n' sends the bytes as they are)",
            ),
            Self::ByteOrderMark => out.write_str(
                "the first value begins with a byte-order mark (U+FEFF), which editors on \
                 Windows write; `tail -c +4 FILE` removes it",
            ),
            Self::CarriageReturns => out.write_str(
                "the lines end with \\r\\n, and the \\r is part of each value; -D '\\r\\n' \
                 removes it",
            ),
            Self::Comments { lines } => write!(
                out,
                "skipped {} above the header; --header-line chooses another header",
                counted(*lines as u64, "comment line")
            ),
            Self::GeneratedNames(names) => {
                write!(out, "unnamed and repeated columns were renamed to {names:?}")
            }
            Self::Header { names, omitted: 0 } => {
                write!(out, "the first row names the columns {names:?}")
            }
            Self::Header { names, omitted } => {
                write!(out, "the first row names the columns {names:?} and {omitted} more")
            }
            Self::RepeatedHeader => out.write_str("skipped rows that repeat the header"),
            Self::QuotesInTsv => out.write_str(
                "quotation marks around whole fields were removed; --no-quoting keeps them",
            ),
        }
    }
}
