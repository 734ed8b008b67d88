//! Converts the cells of a table, which are all text, to the JSON values that a schema asks for.

use std::collections::BTreeSet;

use crate::{SchemaError, error::invalid_data, json::Json};

/// Kinds of JSON value that a field takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CellType {
    Null,
    Boolean,
    Integer,
    Number,
    /// A string that can be empty.
    Text,
    /// A string that cannot: a symbol, a date or a decimal.
    Word,
    /// An array or an object, which a cell has as JSON.
    Structure,
}

/// `types_of` returns nothing for a column that the schema does not describe.
pub(crate) fn convert(
    row: &str,
    field_names: &[&str],
    types_of: impl Fn(&str) -> Vec<CellType>,
) -> Result<String, SchemaError> {
    let Json::Object(cells) = Json::parse_data(row)? else { return Ok(row.to_owned()) };
    let field_names: BTreeSet<&str> = field_names.iter().copied().collect();
    let mut unclaimed = field_names.clone();
    for (column, _) in &cells {
        unclaimed.remove(column.as_str());
    }
    let mut fields = Vec::new();
    for (mut column, cell) in cells {
        if !field_names.contains(column.as_str())
            && let Some(field) = claim_ignoring_case(&column, &mut unclaimed)
        {
            field.clone_into(&mut column);
        }
        let value = match cell {
            Json::String(text) => {
                let types = types_of(&column);
                check_grouping(&text, &types).map_err(|error| error.inside(&column))?;
                typed(text, &types)
            }
            other => Some(other),
        };
        fields.extend(value.map(|value| (column, value)));
    }
    Ok(Json::Object(fields).to_string())
}

/// Takes the only field that differs from `column` in nothing but case, as `id` does from `ID`.
fn claim_ignoring_case<'a>(column: &str, unclaimed: &mut BTreeSet<&'a str>) -> Option<&'a str> {
    let similar: Vec<&str> =
        unclaimed.iter().copied().filter(|field| field.eq_ignore_ascii_case(column)).collect();
    let [field] = similar[..] else { return None };
    unclaimed.remove(field);
    Some(field)
}

/// A whole number may be written as `25.0`, but `25.000` is 25,000 in much of the world.
fn check_grouping(text: &str, types: &[CellType]) -> Result<(), SchemaError> {
    let is_whole = types.contains(&CellType::Integer)
        && !types.iter().any(|it| matches!(it, CellType::Number | CellType::Text));
    if is_whole && text.trim().ends_with(".000") {
        return Err(invalid_data!(
            "the point in {text:?} may separate thousands; write a whole number without it"
        ));
    }
    Ok(())
}

/// `None` leaves the field out, so that it gets its default. A field that takes text keeps the cell as it is,
/// so `007` is never shortened by a guess.
fn typed(text: String, types: &[CellType]) -> Option<Json> {
    let takes = |wanted| types.contains(&wanted);
    let is_text = types.is_empty() || takes(CellType::Text);
    let trimmed = text.trim();
    if text.is_empty() && takes(CellType::Null) {
        return Some(Json::Null);
    }
    if is_text {
        return Some(Json::String(text));
    }
    if trimmed.is_empty() {
        return takes(CellType::Null).then_some(Json::Null);
    }
    let converted = types.iter().find_map(|kind| match kind {
        CellType::Boolean => trimmed.to_ascii_lowercase().parse().ok().map(Json::Bool),
        CellType::Integer | CellType::Number => number(trimmed),
        CellType::Structure if trimmed.starts_with(['[', '{']) => Json::parse_data(trimmed).ok(),
        _ => None,
    });
    Some(converted.unwrap_or_else(|| Json::String(trimmed.to_owned())))
}

/// Also takes `+1`, `007`, `.5` and `5.`, which JSON does not. No digit is rounded.
fn number(text: &str) -> Option<Json> {
    let (sign, unsigned) = match text.strip_prefix('-') {
        Some(rest) => ("-", rest),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (mantissa, exponent) =
        unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mut digits = whole.bytes().chain(fraction.bytes()).peekable();
    if digits.peek().is_none() || !digits.all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (whole, point) =
        (whole.trim_start_matches('0'), if fraction.is_empty() { "" } else { "." });
    Json::parse_data(&format!("{sign}{whole:0>1}{point}{fraction}{exponent}")).ok()
}
