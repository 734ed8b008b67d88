//! CSV output for spreadsheets: a header and rows, written so that user data is treated as text.
//! `produce --csv` reads it back.

mod columns;
mod table;

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

pub use self::{
    columns::{Column, Columns},
    table::{Row, RowError, Table},
};

/// What makes a spreadsheet take text for a formula, at the beginning of a cell.
const FORMULA_BEGINS: [char; 6] = ['=', '+', '-', '@', '\t', '\r'];

/// Text as a cell has it: with an apostrophe before what would be a formula. Also where there is one already, so that
/// [`from_cell`] finds the same text again. A signed number is no formula.
fn to_cell(text: &str) -> Cow<'_, str> {
    if is_marked_or_formula(text) && !is_number(text) {
        format!("'{text}").into()
    } else {
        text.into()
    }
}

/// Whether the text is a decimal number. A spreadsheet takes `-inf` and `-nan` for formulas.
fn is_number(text: &str) -> bool {
    text.parse::<f64>().is_ok() && text.contains(|it: char| it.is_ascii_digit())
}

/// The text of a cell.
pub fn from_cell(cell: &str) -> &str {
    match cell.strip_prefix('\'') {
        Some(text) if is_marked_or_formula(text) => text,
        _ => cell,
    }
}

fn is_marked_or_formula(text: &str) -> bool {
    text.trim_start_matches('\'').starts_with(FORMULA_BEGINS)
}

/// Appends a row of texts.
fn push_texts<'a>(texts: impl IntoIterator<Item = &'a str>, out: &mut Vec<u8>) {
    push_row(texts.into_iter().map(to_cell), out);
}

/// A JSON value as a cell has it: text without quotes, `null` as an empty cell, and the rest as it is written.
fn value_cell(value: Option<&RawValue>) -> Cow<'_, str> {
    match value.map(RawValue::get) {
        None | Some("null") => "".into(),
        Some(raw) if raw.starts_with('"') => {
            let text: String = serde_json::from_str(raw).unwrap_or_else(|_| raw.to_owned());
            to_cell(&text).into_owned().into()
        }
        Some(raw) => Cow::Borrowed(raw),
    }
}

fn push_row<'a>(cells: impl Iterator<Item = Cow<'a, str>>, out: &mut Vec<u8>) {
    let begin = out.len();
    push_cells(cells, out);
    end_row(begin, out);
}

fn push_cells<'a>(cells: impl Iterator<Item = Cow<'a, str>>, out: &mut Vec<u8>) {
    for (at, cell) in cells.enumerate() {
        if at > 0 {
            out.push(b',');
        }
        // Also what separates columns elsewhere: a spreadsheet may split at semicolons.
        if cell.contains([',', ';', '|', '\t', '"', '\r', '\n']) || cell.trim() != cell {
            out.extend_from_slice(format!("\"{}\"", cell.replace('"', "\"\"")).as_bytes());
        } else {
            out.extend_from_slice(cell.as_bytes());
        }
    }
}

/// Ends the row that starts at `begin`.
fn end_row(begin: usize, out: &mut Vec<u8>) {
    if out.len() == begin {
        // An empty line is no row.
        out.extend_from_slice(b"\"\"");
    }
    out.push(b'\n');
}

/// The fields of a JSON object in their order, with values as they are written.
#[derive(Debug)]
struct Fields<'a>(Vec<(String, &'a RawValue)>);

impl Fields<'_> {
    fn get(&self, name: &str) -> Option<&RawValue> {
        // The last one counts, as for other readers of JSON.
        self.0.iter().rev().find(|(known, _)| known == name).map(|(_, value)| *value)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Fields<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Object;
        impl<'de> Visitor<'de> for Object {
            type Value = Fields<'de>;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }
        from.deserialize_map(Object)
    }
}

/// A report's JSON form as CSV: the list in the field `rows`, or else its only list, or else a single row. Without names of
/// columns if `headers` is false.
pub fn of_report(json: &str, rows: Option<&str>, headers: bool) -> Vec<u8> {
    let mut report: Fields<'_> = serde_json::from_str(json).expect("a report is an object");
    report.0.retain(|(name, _)| rows.map_or(name != "schema", |rows| name == rows));
    let mut lists = report.0.iter().filter(|(_, value)| value.get().starts_with('['));
    let list = match (lists.next(), lists.next()) {
        (Some((_, list)), None) => serde_json::from_str(list.get()).ok(),
        _ => None,
    };
    let rows = list.unwrap_or_else(|| vec![report]);
    // A field may be missing where it says nothing.
    let mut columns: Vec<&str> = Vec::new();
    for (name, _) in rows.iter().flat_map(|row| &row.0) {
        if !columns.contains(&&**name) {
            columns.push(name);
        }
    }
    let mut out = Vec::new();
    if headers && !columns.is_empty() {
        push_texts(columns.iter().copied(), &mut out);
    }
    for row in &rows {
        push_row(columns.iter().map(|column| value_cell(row.get(column))), &mut out);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_users_is_no_formula_and_is_read_back() {
        for text in
            ["=1+1", "+1+1", "-1-1", "-inf", "-1e", "-", "@a", "\t=1", "\r=1", "'=1", "''-1"]
        {
            let cell = to_cell(text);
            assert_eq!(cell, format!("'{text}"));
            assert_eq!(from_cell(&cell), text);
        }
        for text in ["", "'", "'tis", "a=1", "1-1", "é", "-40.00", "+1", "-.5", "-1e-3"] {
            assert_eq!((&*to_cell(text), from_cell(text)), (text, text));
        }
    }

    #[test]
    fn a_report_becomes_its_list() {
        let json = r#"{"schema":"x/1","total":-7,"rows":[
            {"name":"=a","lag":-7,"note":null},{"name":"b;c","ids":[1,2],"note":"say \"\u00e9\"\n"}]}"#;
        let csv = |json: &str| String::from_utf8(of_report(json, None, true)).unwrap();
        assert_eq!(
            csv(json),
            "name,lag,note,ids\n'=a,-7,,\n\"b;c\",,\"say \"\"é\"\"\n\",\"[1,2]\"\n"
        );
        assert_eq!(of_report(r#"{"rows":[{"a":""}]}"#, None, false), b"\"\"\n");
        assert_eq!(csv(r#"{"rows":[]}"#), "");
        assert_eq!(csv(r#"{"schema":"x/1","a":1,"b":[2]}"#), "a,b\n1,[2]\n");
        assert_eq!(csv(r#"{"a":[],"b":[{"c":1}]}"#), "a,b\n[],\"[{\"\"c\"\":1}]\"\n");
    }
}
