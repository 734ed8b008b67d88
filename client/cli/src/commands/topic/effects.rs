//! Shows what a change does to the existing records of a topic, and obtains consent to that.

use serde::Serialize;
use tidemark_client::Admin;
use tidemark_formats::consent::Assessment;

use crate::{
    confirm::{Consent, Question},
    exit::CliError,
    format::output::{Page, Tone},
    session::Session,
};

const HEADING: &str = "This cannot be undone for the records that the topic has now:";

/// The part of a report that tells scripts whether the change needs consent.
#[derive(Serialize)]
pub(super) struct Effects {
    needs_consent: bool,
    reasons: Vec<String>,
}

impl From<Assessment> for Effects {
    fn from(assessment: Assessment) -> Self {
        Self { needs_consent: assessment.needs_consent(), reasons: assessment.reasons }
    }
}

impl Effects {
    /// Returns at once if no existing record is affected, and otherwise once the user agrees.
    pub(super) fn confirm(
        &self,
        session: &Session,
        admin: &Admin,
        consent: Consent,
        text: &str,
    ) -> Result<(), CliError> {
        if !self.needs_consent {
            return Ok(());
        }
        consent.obtain(&Question::new(session, admin, text).after_all(self.lines()))
    }

    pub(super) fn preview(&self, page: &mut Page) {
        if self.needs_consent {
            self.lines().for_each(|line| page.line(&line, Tone::Bad));
        }
    }

    fn lines(&self) -> impl Iterator<Item = String> {
        let reasons = self.reasons.iter().map(|reason| format!("  {reason}"));
        std::iter::once(HEADING.to_owned()).chain(reasons)
    }
}
