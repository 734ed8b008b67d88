//! Finds the command lines in a page of the manual.

/// A command line, and whether it has to be complete. Prose may name only a command and some flags.
#[derive(Debug)]
pub struct Mention {
    pub line: String,
    pub is_complete: bool,
}

/// The lines of shell blocks and the spans of code that run `tidemark` or `tidemarkd` with arguments.
pub fn mentions(page: &str) -> Vec<Mention> {
    let mut found = Vec::new();
    for (index, part) in page.replace("\\\n", " ").split("```").enumerate() {
        let is_block = index % 2 == 1;
        let block_lines = part.lines().map(str::trim_start);
        let mut lines: Vec<_> = if !is_block {
            part.split('`').skip(1).step_by(2).collect()
        } else if part.starts_with("console") {
            block_lines.filter_map(|line| line.strip_prefix("$ ")).collect()
        } else if part.starts_with("sh\n") {
            block_lines.collect()
        } else {
            Vec::new()
        };
        lines.retain(|line| line.contains("tidemark ") || line.contains("tidemarkd "));
        for line in lines {
            found.push(Mention { line: line.to_owned(), is_complete: is_block });
        }
    }
    found
}
