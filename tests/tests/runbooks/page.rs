//! Follows a page of `docs/operations/problems/`. A test may run only the page's commands through it,
//! and fails unless it has run all of them, so neither can change without the other.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use tidemark_tests::{
    cli::{Cli, CommandResult},
    cluster::Cluster,
    rigs::bucket::run,
};
use tidemark_tidy::{
    manual::mentions,
    repository::{read, tracked_in},
};

const FOLDER: &str = "docs/operations/problems/";

pub(super) struct Page {
    commands: BTreeSet<String>,
    pending: BTreeSet<String>,
    /// The page's example values, each with the value that the test uses instead.
    replacements: Vec<(&'static str, String)>,
}

fn commands_of(path: &str) -> BTreeSet<String> {
    mentions(&read(path)).into_iter().map(|mention| mention.line).collect()
}

pub(super) fn follow(name: &str, steps: impl FnOnce(&mut Page) -> Result<()>) -> Result<()> {
    let commands = commands_of(&format!("{FOLDER}{name}"));
    let mut page = Page { pending: commands.clone(), commands, replacements: Vec::new() };
    steps(&mut page)?;
    ensure!(page.pending.is_empty(), "the test of {name} has not run {:#?}", page.pending);
    Ok(())
}

impl Page {
    pub(super) fn replace(&mut self, example: &'static str, actual: &str) {
        self.replacements.push((example, actual.to_owned()));
    }

    /// Runs a command, followed by the `further` arguments that the page leaves to its reader.
    #[track_caller]
    pub(super) fn run(&mut self, cli: &Cli, command: &str, further: &str) -> CommandResult {
        let line = format!("{} {further}", self.take(&format!("tidemark {command}")));
        run(cli, line.trim_start_matches("tidemark").trim())
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(super) fn done(&mut self, cli: &Cli, command: &str) -> String {
        self.run(cli, command, "").exits(0).text().to_owned()
    }

    /// Runs a command, and confirms it as the reader would at a terminal.
    #[track_caller]
    pub(super) fn confirm(&mut self, cli: &Cli, command: &str) {
        self.run(cli, command, "--yes").exits(0);
    }

    /// Runs `tidemarkd` on the node whose file the arguments name, or else on node 1.
    pub(super) fn daemon(
        &mut self,
        cluster: &mut Cluster,
        arguments: &str,
        further: &[&str],
    ) -> Result<()> {
        self.take(&format!("tidemarkd {arguments}"));
        let (node, flags) = match arguments.strip_prefix("--config node-") {
            Some(rest) => rest.split_once(".toml").context("the name of a node's file")?,
            None => ("1", arguments),
        };
        let flags: Vec<_> = flags.split_whitespace().chain(further.iter().copied()).collect();
        if flags.is_empty() {
            return cluster.start_node(node.parse()?);
        }
        let (succeeded, output) = cluster.run_offline(node.parse()?, &flags)?;
        ensure!(succeeded, "tidemarkd {arguments}: {output}");
        Ok(())
    }

    #[track_caller]
    fn take(&mut self, line: &str) -> String {
        assert!(self.commands.contains(line), "the page has no `{line}`");
        self.pending.remove(line);
        let replacements = self.replacements.iter();
        replacements.fold(line.to_owned(), |line, (example, actual)| line.replace(example, actual))
    }
}

#[test]
fn every_page_with_commands_is_followed() {
    let tests = tracked_in("tests/tests/runbooks/", ".rs");
    let source: String = tests.iter().map(|path| read(path)).collect();
    for path in tracked_in(FOLDER, ".md") {
        let call = format!("follow(\"{}\"", path.trim_start_matches(FOLDER));
        assert!(commands_of(&path).is_empty() || source.contains(&call), "no test follows {path}");
    }
}
