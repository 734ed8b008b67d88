//! Obtains the operator's consent to a change that deletes data, widens access or disrupts clients.
//!
//! Invariants:
//! 1. Only `--yes` or an answer on a terminal is consent.
//! 2. Every question names the cluster.
//!
//! Whether a change of a topic needs consent depends on its records, and is decided by
//! [`tidemark_formats::consent`].

use std::io::{self, BufRead, IsTerminal, Write};

use tidemark_client::Admin;

use crate::{
    exit::{CliError, Exit},
    format::{escape, output},
    session::Session,
};

/// What the operator is asked, and is shown first.
#[derive(Debug)]
pub(crate) struct Question {
    cluster: String,
    details: Vec<String>,
    text: String,
}

impl Question {
    /// A question about the cluster that `admin` is connected to.
    pub(crate) fn new(session: &Session, admin: &Admin, text: impl Into<String>) -> Self {
        Self::about(session.cluster_name(&admin.cluster_id()), text)
    }

    /// A question about a cluster without a connection, such as one in a bucket.
    pub(crate) fn about(cluster: String, text: impl Into<String>) -> Self {
        Self { cluster, details: Vec::new(), text: text.into() }
    }

    /// Adds a paragraph that explains the change.
    pub(crate) fn after(self, detail: impl Into<String>) -> Self {
        self.after_all([detail.into()])
    }

    pub(crate) fn after_all(mut self, details: impl IntoIterator<Item = String>) -> Self {
        self.details.extend(details);
        self
    }
}

/// Flags of a verb that needs confirmation.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Consent {
    /// Do not ask for confirmation
    #[arg(short = 'y', long, conflicts_with = "dry_run")]
    pub yes: bool,

    /// Show what would happen, but change nothing
    #[arg(long)]
    pub dry_run: bool,
}

impl Consent {
    /// Returns once the user agrees.
    pub(crate) fn obtain(self, question: &Question) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
        question.details.iter().for_each(output::note);
        output::note(format_args!("This affects {}.", question.cluster));
        let stdin = io::stdin();
        if !stdin.is_terminal() {
            return Err(CliError::new(Exit::Conflict, "not confirmed, nothing was changed")
                .with_hint(
                    "cannot ask for confirmation without a terminal; add --yes to confirm, or \
                     --dry-run to preview",
                ));
        }
        let mut stderr = io::stderr();
        let mut answer = String::new();
        write!(stderr, "{} [y/N] ", escape::visible(&question.text))
            .and_then(|()| stderr.flush())
            .and_then(|()| stdin.lock().read_line(&mut answer))
            .map_err(|error| CliError::error(format!("cannot ask for confirmation: {error}")))?;
        if is_yes(&answer) {
            Ok(())
        } else {
            Err(CliError::new(Exit::Conflict, "not confirmed, nothing was changed"))
        }
    }
}

fn is_yes(answer: &str) -> bool {
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_and_yes_confirm() {
        assert!(is_yes("y\n") && is_yes(" YES "));
        assert!(!is_yes("") && !is_yes("n") && !is_yes("yeah"));
    }
}
