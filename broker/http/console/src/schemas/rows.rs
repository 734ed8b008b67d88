//! Turns a schema, or the difference between two, into a page of rows of bounded length.

use serde::Serialize;
use tidemark_protocol::messages::SchemaDefinition;

use super::{
    diff::{self, Edit},
    layout::indented,
};
use crate::paging::Page;

const ROWS_PER_PAGE: usize = 500;
/// A longer line continues in the next row.
const ROW_BYTES_MAX: usize = 500;
/// Unchanged rows that are shown before and after a change.
const CONTEXT_ROWS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Heading,
    Same,
    Removed,
    Added,
    /// Stands for unchanged rows that are left out.
    Omitted,
}

#[derive(Debug, Serialize)]
pub(super) struct Row {
    kind: Kind,
    /// The number of the line in the old and in the new text.
    old: Option<usize>,
    new: Option<usize>,
    text: String,
}

impl Row {
    fn marker(kind: Kind, text: &str) -> Self {
        Self { kind, old: None, new: None, text: text.to_owned() }
    }
}

/// A line, or a part of a long one.
#[derive(Clone, Copy, Debug)]
struct Piece<'a> {
    line: usize,
    text: &'a str,
    ends_line: bool,
}

/// Appending an element to a JSON array adds a comma to the line before, which is no change of it.
impl PartialEq for Piece<'_> {
    fn eq(&self, other: &Self) -> bool {
        let [this, other] = [self, other].map(|Piece { text, ends_line, .. }| {
            (text.strip_suffix(',').filter(|_| *ends_line).unwrap_or(text), *ends_line)
        });
        this == other
    }
}

fn pieces(text: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    for (line, mut rest) in (1..).zip(text.lines()) {
        while rest.len() > ROW_BYTES_MAX {
            let (text, more) = rest.split_at(rest.floor_char_boundary(ROW_BYTES_MAX));
            pieces.push(Piece { line, text, ends_line: false });
            rest = more;
        }
        pieces.push(Piece { line, text: rest, ends_line: true });
    }
    pieces
}

/// The texts of a schema, by title.
fn texts(definition: &SchemaDefinition) -> [(&'static str, String); 3] {
    let optional = |json: &Option<String>| json.as_deref().map_or_default(indented);
    [
        ("Schema", indented(&definition.text)),
        ("Metadata", optional(&definition.metadata)),
        ("Rule set", optional(&definition.rules)),
    ]
}

/// Everything in which two schemas can differ, by title.
fn sections(definition: &SchemaDefinition) -> impl Iterator<Item = (&'static str, String)> {
    let references = definition.references.iter();
    let references: Vec<_> = references
        .map(|it| format!("{:?}: subject {:?}, version {}", it.name, it.subject, it.version))
        .collect();
    let kind = definition.schema_type.name().to_owned();
    [("Type", kind), ("References", references.join("\n"))].into_iter().chain(texts(definition))
}

pub(super) fn of_schema(definition: &SchemaDefinition, skip: usize) -> Page<Row> {
    let texts = texts(definition);
    let rows = texts.iter().filter(|(_, text)| !text.is_empty()).flat_map(|(title, text)| {
        let lines = pieces(text).into_iter().map(|it| row(Kind::Same, None, Some(&it)));
        [Row::marker(Kind::Heading, title)].into_iter().chain(lines)
    });
    Page::of(rows, skip, ROWS_PER_PAGE)
}

fn row(kind: Kind, old: Option<&Piece<'_>>, new: Option<&Piece<'_>>) -> Row {
    let text = new.or(old).map_or("", |it| it.text).to_owned();
    Row { kind, old: old.map(|it| it.line), new: new.map(|it| it.line), text }
}

#[derive(Debug, Serialize)]
pub(super) struct Difference {
    text: Page<Row>,
    added: usize,
    removed: usize,
    /// Some rows that are shown as removed and added may be unchanged.
    is_coarse: bool,
    /// Without rows and without this, the schemas differ in their formatting.
    is_identical: bool,
}

pub(super) fn of_difference(
    old: &SchemaDefinition,
    new: &SchemaDefinition,
    skip: usize,
) -> Difference {
    let sections: Vec<_> = sections(old).zip(sections(new)).collect();
    let (mut added, mut removed, mut is_coarse) = (0, 0, false);
    let rows = sections.iter().flat_map(|((title, old), (_, new))| {
        let (old, new) = (pieces(old), pieces(new));
        let script = diff::compare(&old, &new);
        let count = |wanted| script.edits.iter().filter(|edit| **edit == wanted).count();
        added += count(Edit::Add);
        removed += count(Edit::Remove);
        is_coarse |= script.is_coarse;
        let has_changes = count(Edit::Keep) < script.edits.len();
        let heading = [Row::marker(Kind::Heading, title)].into_iter();
        has_changes.then(|| heading.chain(changes(old, new, script.edits))).into_iter().flatten()
    });
    let text = Page::of(rows, skip, ROWS_PER_PAGE);
    Difference { text, added, removed, is_coarse, is_identical: old == new }
}

/// The changed rows and their context.
fn changes(
    old: Vec<Piece<'_>>,
    new: Vec<Piece<'_>>,
    edits: Vec<Edit>,
) -> impl Iterator<Item = Row> {
    let (mut old, mut new, mut was_shown) = (old.into_iter(), new.into_iter(), true);
    (0..edits.len()).filter_map(move |at| {
        let (kind, before, after) = match edits[at] {
            Edit::Keep => (Kind::Same, old.next(), new.next()),
            Edit::Remove => (Kind::Removed, old.next(), None),
            Edit::Add => (Kind::Added, None, new.next()),
        };
        let near = &edits[at.saturating_sub(CONTEXT_ROWS)..edits.len().min(at + CONTEXT_ROWS + 1)];
        let is_shown = near.iter().any(|edit| *edit != Edit::Keep);
        let follows_shown = std::mem::replace(&mut was_shown, is_shown);
        if is_shown {
            Some(row(kind, before.as_ref(), after.as_ref()))
        } else {
            follows_shown.then(|| Row::marker(Kind::Omitted, ""))
        }
    })
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::{SchemaReference, SchemaType};

    use super::*;

    fn avro(text: &str) -> SchemaDefinition {
        SchemaDefinition::new(SchemaType::Avro, text)
    }

    fn shown(old: &SchemaDefinition, new: &SchemaDefinition) -> Vec<String> {
        let rows = of_difference(old, new, 0).text.rows;
        rows.iter().map(|it| format!("{:?} {}", it.kind, it.text.trim())).collect()
    }

    #[test]
    fn an_appended_element_is_one_added_line_with_its_context() {
        let rows = shown(&avro("[1,2,3,4,5]"), &avro("[1, 2, 3, 4, 5, 6]"));
        let lines = ["Omitted ", "Same 3,", "Same 4,", "Same 5,", "Added 6", "Same ]"];
        assert_eq!(
            (rows[0].as_str(), &rows[1..]),
            ("Heading Schema", &lines.map(String::from)[..])
        );
    }

    #[test]
    fn references_metadata_and_rules_are_compared() {
        let (old, mut new) = (avro("\"int\""), avro(" \"int\""));
        assert!(shown(&old, &new).is_empty() && !of_difference(&old, &new, 0).is_identical);
        new.references.push(SchemaReference::new("Money", "money", 2));
        (new.metadata, new.rules) = (Some("{}".to_owned()), Some("[]".to_owned()));
        let reference = r#"Added "Money": subject "money", version 2"#;
        let rest = ["Heading Metadata", "Added {}", "Heading Rule set", "Added []"];
        assert_eq!(shown(&old, &new), [&["Heading References", reference][..], &rest].concat());
    }

    #[test]
    fn a_long_line_is_paged_and_a_change_at_its_end_is_shown() {
        let [old, new] = ["a", "b"].map(|end| avro(&format!("\"{}{end}\"", "é".repeat(400_000))));
        let rows = of_schema(&old, 0).rows;
        assert_eq!(rows.len(), ROWS_PER_PAGE);
        assert!(rows.iter().all(|it| it.text.len() <= ROW_BYTES_MAX));
        assert!(shown(&old, &new).pop().unwrap().ends_with("éb\""));
    }
}
