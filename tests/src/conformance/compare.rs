//! Compares responses field by field.

use serde_json::Value;

use super::normal::name;

/// Fields whose wording may differ between servers. They only have to contain some text where
/// Kafka's do, and must not be the empty string where Kafka's are null.
const FREE_TEXT: &[&str] = &["errorMessage", "batchIndexErrorMessage"];

/// Whether two responses of different versions are equal in the fields that both have.
pub fn agree(one: &Value, other: &Value) -> bool {
    let mut differences = Vec::new();
    diff("", one, other, &mut differences);
    differences.is_empty()
}

/// Adds the fields to `one` that only `other` has. The two must [`agree`].
pub fn absorb(one: &mut Value, other: &Value) {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            for (key, value) in other {
                match one.get_mut(key) {
                    Some(known) => absorb(known, value),
                    None => {
                        one.insert(key.clone(), value.clone());
                    }
                }
            }
        }
        (Value::Array(one), Value::Array(other)) => {
            one.iter_mut().zip(other).for_each(|(one, other)| absorb(one, other));
        }
        _ => {}
    }
}

/// Collects the paths at which `actual` differs from `expected`. Fields that only `expected` has
/// are ignored, because they belong to other versions.
pub fn diff(path: &str, expected: &Value, actual: &Value, found: &mut Vec<(String, Value, Value)>) {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => {
            for (key, actual) in actual {
                let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                if let Some(expected) = expected.get(key) {
                    let is_said = |value: &Value| {
                        value.as_str().is_some_and(|text| !matches!(text, "" | "NONE"))
                    };
                    let is_free = FREE_TEXT.iter().any(|name| name == key);
                    let is_missing = is_said(expected) && !is_said(actual);
                    if !is_free || is_missing || expected.is_null() && actual == "" {
                        diff(&path, expected, actual, found);
                    }
                }
            }
        }
        (Value::Array(expected), Value::Array(actual)) => lists(path, expected, actual, found),
        _ if expected == actual => {}
        _ => found.push((path.to_owned(), expected.clone(), actual.clone())),
    }
}

/// Compares two lists. Elements are matched by name if they have unique names, and otherwise by
/// position.
fn lists(
    path: &str,
    expected: &[Value],
    actual: &[Value],
    found: &mut Vec<(String, Value, Value)>,
) {
    let names = |items: &[Value]| -> Option<Vec<String>> {
        let mut names: Vec<_> = items.iter().map(name).collect();
        let named = names.clone();
        names.sort();
        names.dedup();
        (names.len() == items.len() && !names.iter().any(String::is_empty)).then_some(named)
    };
    let (Some(expected_names), Some(actual_names)) = (names(expected), names(actual)) else {
        if expected.len() == actual.len() {
            let pairs = expected.iter().zip(actual);
            pairs.for_each(|(expected, actual)| diff(path, expected, actual, found));
        } else {
            found.push((path.to_owned(), expected.into(), actual.into()));
        }
        return;
    };
    for (name, item) in expected_names.iter().zip(expected) {
        let path = format!("{path}[{name}]");
        match actual_names.iter().position(|actual| actual == name) {
            Some(at) => diff(&path, item, &actual[at], found),
            None => found.push((path, "there".into(), "missing".into())),
        }
    }
    for name in actual_names.iter().filter(|name| !expected_names.contains(name)) {
        found.push((format!("{path}[{name}]"), "missing".into(), "there".into()));
    }
}
