//! Tables with named columns, and the choice of columns for a narrow terminal.

use comfy_table::CellAlignment;

use super::Tone;

/// Blanks between two columns.
const GAP: usize = 2;
/// A column of text is not made narrower than this.
const WRAPPED_WIDTH_MIN: usize = 12;

/// Rows under named columns. Numbers are aligned to the right.
#[derive(Clone, Debug)]
pub struct Rows {
    pub(super) columns: Vec<Column>,
    pub(super) rows: Vec<(Vec<String>, Tone)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Column {
    pub(super) name: &'static str,
    pub(super) alignment: CellAlignment,
    /// How early a narrow terminal may leave it out; 0: only if it says nothing.
    spare: usize,
}

impl Rows {
    /// Column names; a leading `>` aligns a column to the right. Before that, each `?` makes a
    /// column leave earlier where there is no room for all.
    pub fn new(columns: &[&'static str]) -> Self {
        let columns = columns.iter().map(|marked| {
            let name = marked.trim_start_matches('?');
            let spare = marked.len() - name.len();
            match name.strip_prefix('>') {
                Some(name) => Column { name, alignment: CellAlignment::Right, spare },
                None => Column { name, alignment: CellAlignment::Left, spare },
            }
        });
        Self { columns: columns.collect(), rows: Vec::new() }
    }

    pub fn push(&mut self, cells: Vec<String>) {
        self.push_toned(cells, Tone::Plain);
    }

    pub fn push_toned(&mut self, cells: Vec<String>, tone: Tone) {
        assert_eq!(cells.len(), self.columns.len(), "a cell for each column");
        // Keep each cell on one line, whatever a setting or a path contains.
        let cells = cells.into_iter().map(|cell| cell.replace(['\n', '\r'], " ")).collect();
        self.rows.push((cells, tone));
    }

    /// The table for a terminal of `width` columns: control characters are escaped, then columns
    /// that say nothing leave, then those that can be spared, and then long text is wrapped.
    pub(super) fn fitted(&self, width: usize) -> Self {
        let mut fitted = self.clone();
        for cell in fitted.rows.iter_mut().flat_map(|(cells, _)| cells) {
            *cell = crate::format::escape::visible(cell).replace('\t', " ");
        }
        while fitted.width() > width {
            let silent = (1..fitted.columns.len()).rev().find(|at| fitted.says_nothing(*at));
            let spare = || {
                let spares = fitted.columns.iter().map(|column| column.spare).enumerate();
                spares.filter(|(_, spare)| *spare > 0).max_by_key(|(_, spare)| *spare)
            };
            let Some(at) = silent.or_else(|| Some(spare()?.0)) else {
                fitted.wrap(width);
                break;
            };
            fitted.remove(at);
        }
        fitted
    }

    fn remove(&mut self, at: usize) {
        self.columns.remove(at);
        for (cells, _) in &mut self.rows {
            cells.remove(at);
        }
    }

    fn says_nothing(&self, at: usize) -> bool {
        let mut cells = self.rows.iter().map(|(cells, _)| cells[at].as_str());
        cells.all(|cell| ["", "-", "0", "0 B", "0s"].contains(&cell))
    }

    fn column_width(&self, at: usize) -> usize {
        let cells = self.rows.iter().map(|(cells, _)| cells[at].chars().count());
        cells.max().unwrap_or(0).max(self.columns[at].name.len())
    }

    fn width(&self) -> usize {
        let widths = (0..self.columns.len()).map(|at| self.column_width(at) + GAP);
        widths.sum::<usize>().saturating_sub(GAP)
    }

    /// Breaks the widest text into as many lines as it takes.
    fn wrap(&mut self, width: usize) {
        let is_text = |at: &usize| self.columns[*at].alignment == CellAlignment::Left;
        let texts = (0..self.columns.len()).filter(is_text);
        let Some(widest) = texts.max_by_key(|at| self.column_width(*at)) else { return };
        let excess = self.width() - width;
        let room = self.column_width(widest).saturating_sub(excess);
        if room < WRAPPED_WIDTH_MIN.max(self.columns[widest].name.len()) {
            return;
        }
        for (mut cells, tone) in std::mem::take(&mut self.rows) {
            for line in lines(&std::mem::take(&mut cells[widest]), room) {
                cells[widest] = line;
                self.rows.push((cells, tone));
                cells = vec![String::new(); self.columns.len()];
            }
        }
    }
}

/// Breaks a text at blanks, or where it must be, into lines of at most `width` characters.
fn lines(text: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut rest: Vec<char> = text.chars().collect();
    while rest.len() > width {
        let blank = rest[..=width].iter().rposition(|c| *c == ' ').filter(|at| *at > 0);
        let tail = rest.split_off(blank.unwrap_or(width));
        lines.push(rest.into_iter().collect());
        rest = tail.into_iter().skip(usize::from(blank.is_some())).collect();
    }
    lines.push(rest.into_iter().collect());
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(rows: &Rows) -> Vec<&str> {
        rows.columns.iter().map(|column| column.name).collect()
    }

    #[test]
    fn a_narrow_terminal_shows_the_columns_that_matter() {
        let mut rows = Rows::new(&["TOPIC", "??>BYTES", "?>END", ">LOST", ">LAG"]);
        for end in ["1000", "2000"] {
            rows.push(["orders", "84.2 KiB", end, "0", "7"].map(str::to_owned).to_vec());
        }
        assert_eq!(rows.width(), 33);
        assert_eq!(names(&rows.fitted(33)), ["TOPIC", "BYTES", "END", "LOST", "LAG"]);
        assert_eq!(names(&rows.fitted(32)), ["TOPIC", "BYTES", "END", "LAG"]);
        assert_eq!(names(&rows.fitted(20)), ["TOPIC", "END", "LAG"]);
        assert_eq!(names(&rows.fitted(12)), ["TOPIC", "LAG"]);
    }

    #[test]
    fn long_text_is_wrapped_and_control_characters_are_escaped() {
        let mut rows = Rows::new(&["NAME", "MEANING"]);
        rows.push(vec!["a\x1b[2J".to_owned(), "how long a record stays before it goes".to_owned()]);
        let fitted = rows.fitted(30);
        let cells: Vec<_> = fitted.rows.iter().map(|(cells, _)| cells.join("|")).collect();
        assert_eq!(cells, [r"a\x1b[2J|how long a record", "|stays before it goes"]);
        assert_eq!(lines("abcdefgh ij", 4), ["abcd", "efgh", "ij"]);
    }
}
