//! The JSON form of a record, as `consume -o json` and the HTTP API write it, and as `produce --json` and
//! the HTTP API read it.
//!
//! Keys and values that are not UTF-8 go in `key_base64` and `value_base64`. One that was decoded by its
//! schema is embedded as JSON, next to `key_schema_id` or `value_schema_id`.

mod read;
mod write;

pub use self::{
    read::{
        InputRecord, Literal, compact, explain, from_base64, one_line, parse, scan, string_or_json,
    },
    write::{Content, OutputRecord},
};
