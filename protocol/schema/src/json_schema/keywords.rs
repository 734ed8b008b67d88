//! Checks the keywords that have no subschemas, and translates them to draft 2020-12.

use serde_json::{Map, Value};

use crate::{SchemaError, budget::Budget, error::invalid_schema, json::Json, limits};

pub(super) const TYPES: [&str; 7] =
    ["null", "boolean", "string", "array", "object", "integer", "number"];

/// `bytes` bounds the memory of the result.
pub(super) fn assertions(
    json: &Json,
    is_modern: bool,
    bytes: &mut Budget,
) -> Result<Map<String, Value>, SchemaError> {
    let mut assertions = Map::new();
    for (key, json) in json.members() {
        let (is_valid, expected): (fn(&Value) -> bool, _) = match key.as_str() {
            "type" => (is_type, "a type's name or an array of them"),
            "enum" => (Value::is_array, "an array"),
            "const" => (|_| true, "a value"),
            "minimum" | "maximum" => (Value::is_number, "a number"),
            "exclusiveMinimum" | "exclusiveMaximum" => {
                (|it| it.is_number() || it.is_boolean(), "a number")
            }
            "multipleOf" => (|it| it.as_f64().is_some_and(|it| it > 0.0), "a positive number"),
            "minContains" | "maxContains" | "dependentRequired" if !is_modern => continue,
            "minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties"
            | "maxProperties" | "minContains" | "maxContains" => (is_count, "a count"),
            "pattern" => (Value::is_string, "a string"),
            "uniqueItems" => (Value::is_boolean, "true or false"),
            "required" => (is_names, "an array of names"),
            "dependentRequired" => (is_lists, "an object of arrays of names"),
            _ => continue,
        };
        let value = to_value(json, 0, bytes)?;
        if !is_valid(&value) {
            return Err(invalid_schema!("`{key}` must be {expected}"));
        }
        assertions.insert(key.clone(), value);
    }
    for (key, names) in json.get("dependencies").map_or(&[][..], Json::members) {
        if names.as_array().is_some() {
            let names = Some(to_value(names, 0, bytes)?).filter(is_names);
            let lists = assertions.entry("dependentRequired").or_insert_with(|| Map::new().into());
            lists[key] = names.ok_or_else(|| invalid_schema!("`dependencies` must list names"))?;
        }
    }
    translate(&mut assertions);
    Ok(assertions)
}

fn translate(assertions: &mut Map<String, Value>) {
    for (exclusive, inclusive) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")]
    {
        if let Some(is_exclusive) = assertions.get(exclusive).and_then(Value::as_bool) {
            assertions.remove(exclusive);
            if is_exclusive && let Some(bound) = assertions.remove(inclusive) {
                assertions.insert(exclusive.to_owned(), bound);
            }
        }
    }
    if let Some(constant) = assertions.remove("const") {
        let others = assertions.get("enum").and_then(Value::as_array);
        let is_possible = others.is_none_or(|others| others.contains(&constant));
        assertions.insert("enum".to_owned(), is_possible.then_some(constant).into_iter().collect());
    }
    for keyword in ["type", "required"] {
        if let Some(Value::Array(names)) = assertions.get_mut(keyword) {
            names.sort_by(|left, right| left.as_str().cmp(&right.as_str()));
            names.dedup();
        }
    }
}

fn is_type(value: &Value) -> bool {
    let is_name = |value: &Value| value.as_str().is_some_and(|name| TYPES.contains(&name));
    value.as_array().map_or(is_name(value), |all| !all.is_empty() && all.iter().all(is_name))
}

fn is_count(value: &Value) -> bool {
    value.is_u64()
}

fn is_names(value: &Value) -> bool {
    value.as_array().is_some_and(|names| names.iter().all(Value::is_string))
}

fn is_lists(value: &Value) -> bool {
    value.as_object().is_some_and(|lists| lists.values().all(is_names))
}

/// Whole numbers become integers, so that equal values compare equal.
fn to_value(json: &Json, depth: usize, bytes: &mut Budget) -> Result<Value, SchemaError> {
    limits::check_nesting(depth)?;
    bytes.spend(json.scalar_bytes() + if json.members().is_empty() { 48 } else { 700 })?;
    Ok(match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::String(text) => Value::String(text.clone()),
        Json::Number(digits) => {
            let number = serde_json::from_str::<Value>(digits);
            let number = number.map_err(|_| invalid_schema!("{digits} is out of range"))?;
            let whole = number.as_f64().filter(|it| number.is_f64() && it.abs() < 1e15);
            whole.and_then(|it| it.to_string().parse::<i64>().ok()).map_or(number, Value::from)
        }
        Json::Array(items) => {
            items.iter().map(|item| to_value(item, depth + 1, bytes)).collect::<Result<_, _>>()?
        }
        Json::Object(members) => members
            .iter()
            .map(|(key, value)| {
                bytes.spend(key.len())?;
                Ok((key.clone(), to_value(value, depth + 1, bytes)?))
            })
            .collect::<Result<_, SchemaError>>()?,
    })
}
