//! One page of a list that is too long to send or to render whole.

use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct Page<T> {
    pub(crate) rows: Vec<T>,
    /// The number of rows before this page.
    skip: usize,
    /// The number of rows in a full page.
    size: usize,
    total: usize,
}

impl<T> Page<T> {
    pub(crate) fn of(all: impl IntoIterator<Item = T>, skip: usize, size: usize) -> Self {
        let mut page = Self { rows: Vec::new(), skip, size, total: 0 };
        for row in all {
            if page.total >= skip && page.rows.len() < size {
                page.rows.push(row);
            }
            page.total += 1;
        }
        page
    }
}
