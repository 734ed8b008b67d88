//! The display form of a record, and record search.

use serde::Serialize;
use tidemark_client::{ConsumedRecord, RecordHeader};

use super::decode::Readable;
use crate::text::{Extent, Needle, TextView};

/// One record. Long texts are cut.
#[derive(Debug, Serialize)]
pub(crate) struct RecordView {
    partition: u32,
    offset: u64,
    timestamp_ms: i64,
    key: Option<TextView>,
    /// `None`: a tombstone, which deletes the key in compacted topics.
    value: Option<TextView>,
    headers: Vec<(String, Option<TextView>)>,
    /// Whether any text of it is longer than is shown.
    is_cut: bool,
}

impl RecordView {
    pub(super) fn new(Readable { record, key, value }: &Readable, extent: Extent) -> Self {
        let bytes_max = extent.text_bytes;
        let text = |bytes: &[u8]| TextView::new(bytes, extent);
        let header = |header: &RecordHeader| {
            let name = &header.key[..header.key.floor_char_boundary(bytes_max)];
            (name.to_owned(), header.value.as_deref().map(text))
        };
        let key = record.key.as_deref().map(|bytes| TextView::decoded(bytes, key, extent));
        let value = record.value.as_deref().map(|bytes| TextView::decoded(bytes, value, extent));
        let headers: Vec<_> = record.headers.iter().map(header).collect();
        let texts = headers.iter().map(|(_, value)| value).chain([&key, &value]).flatten();
        let is_cut = texts.into_iter().any(TextView::is_cut)
            || record.headers.iter().any(|header| header.key.len() > bytes_max);
        let ConsumedRecord { partition, offset, timestamp_ms, .. } = *record;
        Self { partition, offset, timestamp_ms, key, value, headers, is_cut }
    }

    /// Orders records by time.
    pub(super) fn sort_key(&self) -> (i64, u32, u64) {
        (self.timestamp_ms, self.partition, self.offset)
    }

    /// About the bytes of memory that it takes.
    pub(super) fn shown_bytes(&self) -> usize {
        let text = |text: &Option<TextView>| {
            size_of_val(text) + text.as_ref().map_or(0, TextView::shown_bytes)
        };
        let headers = self.headers.iter().map(|(name, value)| name.len() + text(value));
        text(&self.key) + text(&self.value) + headers.sum::<usize>()
    }
}

/// Which records a list has. It agrees with the filters of `tidemark consume`, whose command the page shows.
#[derive(Debug)]
pub(super) struct Filter {
    search: Option<Search>,
    before_ms: Option<i64>,
}

impl Filter {
    /// `None` without a text to search for or a time: then every record is listed.
    pub(super) fn new(text: &str, field: &str, before_ms: Option<i64>) -> Option<Self> {
        let is_any = !["key", "value", "headers"].contains(&field);
        let is_in = |name| is_any || field == name;
        let search = (!text.is_empty()).then(|| Search {
            needle: Needle::new(text),
            in_key: is_in("key"),
            in_value: is_in("value"),
            in_headers: is_in("headers"),
        });
        (search.is_some() || before_ms.is_some()).then_some(Self { search, before_ms })
    }

    pub(super) fn matches(&mut self, readable: &Readable) -> bool {
        self.before_ms.is_none_or(|before_ms| readable.record.timestamp_ms < before_ms)
            && self.search.as_mut().is_none_or(|search| search.matches(readable))
    }
}

#[derive(Debug)]
struct Search {
    needle: Needle,
    in_key: bool,
    in_value: bool,
    in_headers: bool,
}

impl Search {
    fn matches(&mut self, Readable { record, key, value }: &Readable) -> bool {
        let Self { needle, in_key, in_value, in_headers } = self;
        (*in_value && value.bytes(record.value.as_deref()).is_some_and(|value| needle.is_in(value)))
            || (*in_key && key.bytes(record.key.as_deref()).is_some_and(|key| needle.is_in(key)))
            || (*in_headers
                && record.headers.iter().any(|header| {
                    let value = header.value.as_deref().unwrap_or_default();
                    needle.is_in(&[header.key.as_bytes(), b"=", value].concat())
                }))
    }
}
