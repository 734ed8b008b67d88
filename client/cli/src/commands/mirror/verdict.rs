//! Shows how the brokers have judged a command.

use std::mem::take;

use serde::Serialize;
use tidemark_protocol::messages::ChangeMirrorResponse;

use super::list;
use crate::format::output::{Page, Tone};

#[derive(Default, Serialize)]
pub(super) struct Verdict {
    pub(super) blockers: Vec<String>,
    warnings: Vec<String>,
    /// Those of the warnings that need no action.
    notes: Vec<String>,
}

impl Verdict {
    pub(super) fn take_from(response: &mut ChangeMirrorResponse) -> Self {
        let ChangeMirrorResponse { blockers, warnings, notes, .. } = response;
        Self { blockers: take(blockers), warnings: take(warnings), notes: take(notes) }
    }

    pub(super) fn is_blocked(&self) -> bool {
        !self.blockers.is_empty()
    }

    /// The lines for the warnings that may need an action.
    pub(super) fn warning_lines(&self) -> impl Iterator<Item = String> {
        let warnings = self.warnings.iter().filter(|it| !self.notes.contains(it));
        warnings.map(|it| format!("warning: {it}"))
    }

    pub(super) fn page(&self, page: &mut Page) {
        list(page, "note", &self.notes, Tone::Plain);
        self.warning_lines().for_each(|line| page.line(&line, Tone::Plain));
        list(page, "blocker", &self.blockers, Tone::Bad);
    }
}
