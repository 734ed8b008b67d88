//! Records as a table whose columns the user has chosen.

use std::{borrow::Cow, str::FromStr};

use tidemark_protocol::{PartitionIndex, batch::Record, ids::NO_TIMESTAMP};

use super::{Fields, RowError, push_row, push_texts, to_cell, value_cell};

/// A part of a record, or a field of its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Column {
    Topic,
    Partition,
    Offset,
    Time,
    Key,
    Value,
    Field(String),
}

const PARTS: [(&str, Column); 6] = [
    ("topic", Column::Topic),
    ("partition", Column::Partition),
    ("offset", Column::Offset),
    ("time", Column::Time),
    ("key", Column::Key),
    ("value", Column::Value),
];

/// `@key` is a part, and `@@type` is the field `@type`.
impl FromStr for Column {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        match text.strip_prefix('@') {
            None if text.is_empty() => Err("a column needs a name".to_owned()),
            None => Ok(Self::Field(text.to_owned())),
            Some(field) if field.starts_with('@') => Ok(Self::Field(field.to_owned())),
            Some(name) => PARTS
                .into_iter()
                .find_map(|(known, part)| (known == name).then_some(part))
                .ok_or_else(|| {
                    let known = PARTS.map(|(name, _)| format!("@{name}")).join(", ");
                    format!("use one of {known}, or @{text} for a field of that name")
                }),
        }
    }
}

impl Column {
    /// Without an `@`, with which a spreadsheet would take it for a formula.
    fn name(&self) -> &str {
        match self {
            Self::Field(name) => name,
            part => PARTS.iter().find(|(_, known)| known == part).expect("all parts are listed").0,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Columns {
    all: Vec<Column>,
    /// The chosen fields that no value has had. `None`: there was no value yet.
    unseen: Option<Vec<String>>,
}

impl Columns {
    pub fn new(columns: Vec<Column>) -> Self {
        Self { all: columns, unseen: None }
    }

    /// The chosen fields that no value has had, perhaps because they are misspelt.
    pub fn unseen(&self) -> &[String] {
        self.unseen.as_deref().unwrap_or_default()
    }

    /// Appends the line that names the columns. A part that has the name of a chosen field gets the prefix `record_`.
    pub fn push_header(&self, out: &mut Vec<u8>) {
        let name = |column: &Column| {
            let field = Column::Field(column.name().to_owned());
            let prefix = if *column != field && self.all.contains(&field) { "record_" } else { "" };
            format!("{prefix}{}", column.name())
        };
        push_texts(self.all.iter().map(name).collect::<Vec<_>>().iter().map(String::as_str), out);
    }

    /// Appends a record's row. What it lacks is an empty cell, as all fields of a tombstone are.
    pub fn push_row(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        record: &Record,
        out: &mut Vec<u8>,
    ) -> Result<(), RowError> {
        fn text(bytes: Option<&[u8]>) -> Result<&str, RowError> {
            str::from_utf8(bytes.unwrap_or_default()).map_err(|_| RowError::NotText)
        }
        let has_fields = self.all.iter().any(|column| matches!(column, Column::Field(_)));
        let fields: Fields<'_> = match record.value.as_deref().filter(|_| has_fields) {
            Some(value) => serde_json::from_slice(value).map_err(|_| RowError::NoFields)?,
            None => Fields(Vec::new()),
        };
        if record.value.is_some() {
            let named = self.all.iter().filter(|column| matches!(column, Column::Field(_)));
            let unseen = self
                .unseen
                .get_or_insert_with(|| named.map(|column| column.name().to_owned()).collect());
            unseen.retain(|name| fields.get(name).is_none());
        }
        let time = jiff::Timestamp::from_millisecond(record.timestamp_ms).ok();
        let time = time.filter(|_| record.timestamp_ms != NO_TIMESTAMP);
        let cell = |column: &Column| -> Result<Cow<'_, str>, RowError> {
            Ok(match column {
                Column::Topic => to_cell(topic),
                Column::Partition => partition.to_string().into(),
                Column::Offset => record.offset.to_string().into(),
                Column::Time => time.map_or_default(|time| format!("{time:.3}")).into(),
                Column::Key => to_cell(text(record.key.as_deref())?),
                Column::Value => to_cell(text(record.value.as_deref())?),
                Column::Field(name) => value_cell(fields.get(name)),
            })
        };
        let cells = self.all.iter().map(cell).collect::<Result<Vec<_>, _>>()?;
        push_row(cells.into_iter(), out);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn csv(columns: &str, value: Option<&'static str>) -> Result<String, RowError> {
        let mut columns = Columns::new(columns.split(',').map(|it| it.parse().unwrap()).collect());
        let (key, value) = (Some("=k".into()), value.map(Into::into));
        let record = Record { offset: 7, timestamp_ms: 1_500, key, value, headers: Vec::new() };
        let mut out = Vec::new();
        columns.push_header(&mut out);
        columns.push_row("orders", 2, &record, &mut out)?;
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn a_row_has_exactly_the_chosen_columns() {
        let row = csv(
            "@time,@key,key,@offset,coupon,@@type",
            Some(r#"{"key":-2.50,"@type":"a,b","other":1}"#),
        );
        assert_eq!(
            row.unwrap(),
            "time,record_key,key,offset,coupon,'@type\n1970-01-01T00:00:01.500Z,'=k,-2.50,7,,\"a,b\"\n"
        );
        assert_eq!(csv("@topic,@partition,id", None).unwrap(), "topic,partition,id\norders,2,\n");
        assert_eq!(csv("@value", Some("text")).unwrap(), "value\ntext\n");
        assert_eq!(csv("id", Some("text")), Err(RowError::NoFields));
        "@tim".parse::<Column>().unwrap_err();
    }
}
