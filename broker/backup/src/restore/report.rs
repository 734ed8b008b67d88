//! Collects what a step of a restore has to tell the operator.

use std::{
    collections::BTreeSet,
    fmt::Display,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use tidemark_protocol::{ErrorCode, Failure, messages::RestoreRequest};

use super::verdict::Shortfall;

/// Most shortfalls, and most warnings, in one response.
const LISTED_MAX: usize = 1_000;

pub(super) struct Report {
    accepts_shortfalls: bool,
    lists: Mutex<(List, List)>,
    is_cut_outdated: AtomicBool,
}

#[derive(Default)]
struct List {
    texts: BTreeSet<String>,
    omitted: u64,
}

impl List {
    fn add(&mut self, text: String) {
        if self.texts.len() < LISTED_MAX {
            self.texts.insert(text);
        } else {
            self.omitted += u64::from(!self.texts.contains(&text));
        }
    }

    fn into_texts(self) -> Vec<String> {
        let Self { texts, omitted } = self;
        let more = (omitted > 0).then(|| format!("{omitted} more are not listed"));
        texts.into_iter().chain(more).collect()
    }
}

impl Report {
    pub(super) fn new(request: &RestoreRequest) -> Self {
        Self {
            accepts_shortfalls: request.accepts_shortfalls || request.step.only_reads(),
            lists: Mutex::default(),
            is_cut_outdated: AtomicBool::default(),
        }
    }

    fn lists(&self) -> MutexGuard<'_, (List, List)> {
        self.lists.lock().expect("no holder panics")
    }

    /// Adds a shortfall. A client that would not report shortfalls gets an error instead, or a
    /// warning if the loss is not certain.
    pub(super) fn add(&self, shortfall: &Shortfall) -> Result<(), Failure> {
        let (shortfalls, warnings) = &mut *self.lists();
        match (self.accepts_shortfalls, shortfall.is_certain()) {
            (true, _) => shortfalls.add(shortfall.to_string()),
            (false, false) => warnings.add(shortfall.to_string()),
            (false, true) => {
                return Err(Failure::new(ErrorCode::CorruptData, shortfall.to_string()));
            }
        }
        Ok(())
    }

    pub(super) fn add_all(&self, shortfalls: &[Shortfall]) -> Result<(), Failure> {
        shortfalls.iter().try_for_each(|shortfall| self.add(shortfall))
    }

    /// Adds a [`Shortfall::Refused`].
    pub(super) fn refused(
        &self,
        consequence: impl Display,
        why: impl Display,
    ) -> Result<(), Failure> {
        self.add(&Shortfall::Refused { consequence: consequence.to_string(), why: why.to_string() })
    }

    pub(super) fn warn(&self, text: impl Into<String>) {
        self.lists().1.add(text.into());
    }

    /// Notes that the consistent cut is much older than what the operator expects.
    pub(super) fn note_outdated_cut(&self) {
        self.is_cut_outdated.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_cut_outdated(&self) -> bool {
        self.is_cut_outdated.load(Ordering::Relaxed)
    }

    /// Turns a failure that would only repeat itself into a shortfall, if those are accepted.
    pub(super) fn tolerate<T>(
        &self,
        what: impl Display,
        outcome: Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        use ErrorCode::{
            CorruptData, GroupFull, GroupProtocolMismatch, InvalidConfig, StorageFailed,
        };
        match outcome {
            Err(Failure {
                code:
                    CorruptData | StorageFailed | InvalidConfig | GroupFull | GroupProtocolMismatch,
                message,
                ..
            }) if self.accepts_shortfalls => {
                self.refused(format_args!("cannot restore {what}"), message).map(|()| None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// The shortfalls and the warnings.
    pub(super) fn take(&self) -> (Vec<String>, Vec<String>) {
        let (shortfalls, warnings) = std::mem::take(&mut *self.lists());
        (shortfalls.into_texts(), warnings.into_texts())
    }
}
