//! Confirmation prompts for destructive operations. Without a terminal, `--yes` is required.

use std::io::{self, BufRead, IsTerminal, Write};

use crate::exit::{CliError, Exit};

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
    /// Returns once the user agrees. `question` ends with a question mark.
    pub(crate) fn obtain(self, question: &str) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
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
        write!(stderr, "{question} [y/N] ")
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
