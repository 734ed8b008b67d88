//! Compares the keywords that have no subschemas: types, enums and bounds.

use std::{cmp::Ordering, collections::BTreeSet};

use serde_json::{Number, Value};

use super::{ARRAY, Check, INTEGER, NUMBER, Node, OBJECT, STRING, TYPES, Types, type_of, types_of};

/// The types that a count applies to, and the keywords of its lower and upper bound.
const COUNTS: [(Types, &str, &str); 4] = [
    (STRING, "minLength", "maxLength"),
    (ARRAY, "minItems", "maxItems"),
    (ARRAY, "minContains", "maxContains"),
    (OBJECT, "minProperties", "maxProperties"),
];

impl Check<'_, '_> {
    pub(super) fn assertions(&mut self, reader: &Node, writer: &Node, types: Types) -> bool {
        let missing = types & !types_of(reader);
        if missing != 0 {
            let name = TYPES[missing.ilog2() as usize];
            return self.report.refuse(format_args!(
                "the writer allows the type `{name}` and the reader does not; add it to `type`"
            ));
        }
        let mut verdict = self.enumeration(reader, writer, types);
        for keyword in narrowed(reader, writer, types) {
            verdict = self.changed(keyword);
        }
        verdict
    }

    fn enumeration(&mut self, reader: &Node, writer: &Node, types: Types) -> bool {
        let Some(allowed) = reader.array("enum") else { return true };
        let Some(written) = writer.array("enum") else { return self.changed("enum") };
        self.report.spend(reader.weight + writer.weight);
        let allowed: BTreeSet<_> = allowed.iter().map(Value::to_string).collect();
        let is_missing =
            |it: &&Value| type_of(it) & types != 0 && !allowed.contains(&it.to_string());
        written.iter().find(is_missing).is_none_or(|value| {
            self.report.refuse(format_args!("the reader's `enum` or `const` lacks {value}; add it"))
        })
    }
}

/// The reader's keywords that the writer's do not imply.
fn narrowed(reader: &Node, writer: &Node, types: Types) -> Vec<&'static str> {
    let get = |keyword| [reader, writer].map(|node| node.assertions.get(keyword));
    let mut keywords = Vec::new();
    for (_, lower, upper) in COUNTS.into_iter().filter(|(applies, ..)| types & applies != 0) {
        let default = u64::from(lower == "minContains");
        let [read, written] = get(lower).map(|it| it.and_then(Value::as_u64).unwrap_or(default));
        let applies = lower != "minContains" || reader.one("contains").is_some();
        keywords.extend((applies && read > written).then_some(lower));
        let [read, written] = get(upper).map(|it| it.and_then(Value::as_u64).unwrap_or(u64::MAX));
        keywords.extend((applies && read < written).then_some(upper));
    }
    let [read, written] = get("pattern");
    keywords
        .extend((types & STRING != 0 && read.is_some() && read != written).then_some("pattern"));
    let [read, written] = get("uniqueItems").map(|it| it == Some(&Value::Bool(true)));
    keywords.extend((types & ARRAY != 0 && read && !written).then_some("uniqueItems"));
    if types & NUMBER == 0 {
        return keywords;
    }
    for (names, inwards) in [
        (["minimum", "exclusiveMinimum"], Ordering::Greater),
        (["maximum", "exclusiveMaximum"], Ordering::Less),
    ] {
        for keyword in names {
            let Some(bound) = number(reader, keyword) else { continue };
            let implies =
                |other: &&str| match number(writer, other).and_then(|it| compare(it, bound)) {
                    Some(Ordering::Equal) => keyword == names[0] || *other == names[1],
                    ordering => ordering == Some(inwards),
                };
            keywords.extend((!names.iter().any(implies)).then_some(keyword));
        }
    }
    if let [Some(read), written] = get("multipleOf").map(|it| it.and_then(Value::as_f64)) {
        let step = written.or((types & NUMBER == INTEGER).then_some(1.0));
        let is_multiple = |ratio: f64| ratio >= 0.5 && (ratio - ratio.round()).abs() < 1e-9;
        keywords.extend((!step.is_some_and(|it| is_multiple(it / read))).then_some("multipleOf"));
    }
    keywords
}

fn number<'a>(node: &'a Node, keyword: &str) -> Option<&'a Number> {
    node.assertions.get(keyword)?.as_number()
}

fn compare(left: &Number, right: &Number) -> Option<Ordering> {
    match (left.as_i128(), right.as_i128()) {
        (Some(left), Some(right)) => Some(left.cmp(&right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}
