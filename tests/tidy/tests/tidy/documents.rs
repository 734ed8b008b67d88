//! The files, headings and commands that the documents name exist.

use std::{fs, path::Path};

use tidemark_tidy::repository::{read, root, tracked};

#[test]
fn documents_name_files_that_exist() {
    for document in tracked(".md") {
        for token in read(&document).split('`').filter(|token| names_a_file(token)) {
            assert!(root().join(token).exists(), "{document}: no such file {token}");
        }
    }
}

fn names_a_file(token: &str) -> bool {
    let is_file = [".rs", ".md", ".toml", ".py", ".yml"].iter().any(|end| token.ends_with(end));
    is_file
        && token.contains('/')
        && !token.contains(['*', '<', ' ', '\n', '$', '~'])
        && !token.starts_with(['/', '.'])
}

/// An alias ends in `--`. After a second one, its program takes no option.
#[test]
fn commands_pass_options_straight_to_an_alias() {
    let config = read(".cargo/config.toml");
    let aliases = config.lines().filter(|line| line.ends_with(" --\""));
    let wrong: Vec<_> =
        aliases.filter_map(|line| Some(format!("cargo {} --", line.split_once(' ')?.0))).collect();
    assert_ne!(wrong, [""; 0], "no alias was found");
    for path in [tracked(".md"), tracked(".rs")].concat() {
        let text = read(&path);
        for command in &wrong {
            let mut rests = text.split(command.as_str()).skip(1);
            let are_options = rests.all(|rest| rest.starts_with(char::is_alphabetic));
            assert!(are_options, "{path}: leave out the `--` of `{command}`");
        }
    }
}

#[test]
fn links_between_documents_lead_somewhere() {
    for document in tracked(".md") {
        let folder = root().join(&document).parent().map(Path::to_path_buf).expect("in a folder");
        // In a code block, `](` belongs to the code.
        let prose: String = read(&document).split("\n```").step_by(2).collect();
        for target in prose.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if target.contains("://") {
                continue;
            }
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            let path = if path.is_empty() { root().join(&document) } else { folder.join(path) };
            assert!(path.exists(), "{document}: dead link {target}");
            if !anchor.is_empty() {
                let text = fs::read_to_string(&path).expect("a page");
                let is_there = text.lines().any(|line| heading_anchor(line) == Some(anchor.into()));
                assert!(is_there, "{document}: no such heading {target}");
            }
        }
    }
}

/// The book has only the pages that its table of contents lists.
#[test]
fn every_page_of_the_manual_is_in_its_contents_once() {
    let contents = read("docs/SUMMARY.md");
    for path in tracked(".md") {
        let Some(page) = path.strip_prefix("docs/") else { continue };
        if page != "SUMMARY.md" && !page.starts_with("guides/examples/") {
            let count = contents.matches(&format!("]({page})")).count();
            assert_eq!(count, 1, "list {page} once in docs/SUMMARY.md");
        }
    }
}

/// What a heading of a page is linked by: its text in lower case without punctuation, with dashes for blanks.
fn heading_anchor(line: &str) -> Option<String> {
    let text = line.starts_with('#').then(|| line.trim_start_matches('#').trim())?;
    let kept = text.chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
    Some(kept.collect::<String>().to_lowercase().replace(' ', "-"))
}

/// Comments in the code and in `deploy/` name pages that exist, too.
#[test]
fn sources_name_documents_that_exist() {
    let is_text = |path: &String| {
        [".rs", ".toml", ".py", ".yml", ".yaml", ".sh", "Dockerfile"]
            .iter()
            .any(|end| path.ends_with(end))
    };
    for path in tracked("").into_iter().filter(is_text) {
        let text = read(&path);
        let parts = text.split(|c: char| c.is_whitespace() || "`\"'(),:;".contains(c));
        let pages = parts.filter(|part| part.starts_with("docs/") && part.contains(".md"));
        for page in pages.filter_map(|part| part.trim_end_matches('.').split('#').next()) {
            assert!(root().join(page).exists(), "{path}: no such page {page}");
        }
    }
}
