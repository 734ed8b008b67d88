//! What the three compatibility checks share: reasons, their paths, and the bounds on a check.

use std::fmt;

use crate::{error::abbreviate, limits::REASONS_MAX};

const STEPS_MAX: usize = 2_000_000;
const DEPTH_MAX: usize = 256;
/// Entering a pair of types also remembers it, so this bounds the memory of a check.
const STEPS_PER_PAIR: usize = 8;

/// How JSON Schemas are compared. The other formats ignore it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Policy {
    #[default]
    Strict,
    /// An optional property may be added to an open object, or removed from a closed one.
    Lenient,
}

/// One reason why a reader cannot read a writer's data. It displays as a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatibility {
    path: String,
    message: String,
}

impl fmt::Display for Incompatibility {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "at /{}: {}", self.path, self.message)
    }
}

/// The state of one check.
#[derive(Default)]
pub(crate) struct Report<'a> {
    reasons: Vec<Incompatibility>,
    pub(crate) path: Vec<&'a str>,
    steps: usize,
    depth: usize,
}

impl Report<'_> {
    /// Records a reason at the current path, and returns the verdict `false`.
    pub(crate) fn refuse(&mut self, message: fmt::Arguments<'_>) -> bool {
        if self.reasons.len() < REASONS_MAX && self.spend(STEPS_PER_PAIR + self.path.len()) {
            let path = fmt::from_fn(|formatter| {
                self.path.iter().enumerate().try_for_each(|(index, segment)| {
                    write!(formatter, "{}{segment}", if index == 0 { "" } else { "/" })
                })
            });
            let path = abbreviate(format_args!("{path}"));
            self.reasons.push(Incompatibility { path, message: abbreviate(message) });
        }
        false
    }

    /// Whether the check may go on.
    pub(crate) fn spend(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_add(steps);
        self.steps <= STEPS_MAX
    }

    /// Whether the check may descend into a pair of types. If so, [`leave`](Self::leave) follows.
    pub(crate) fn enter(&mut self) -> bool {
        let may_enter = self.spend(if self.depth < DEPTH_MAX { STEPS_PER_PAIR } else { STEPS_MAX });
        self.depth += usize::from(may_enter);
        may_enter
    }

    pub(crate) fn leave(&mut self) {
        self.depth -= 1;
    }

    pub(crate) fn mark(&self) -> usize {
        self.reasons.len()
    }

    /// Forgets the reasons since `mark`, which belong to an alternative that was not taken.
    pub(crate) fn rewind(&mut self, mark: usize) {
        self.reasons.truncate(mark);
    }

    pub(crate) fn finish(self, is_compatible: bool) -> Vec<Incompatibility> {
        let message = if self.steps > STEPS_MAX {
            "the schemas are too complex to compare; simplify them, or set the level to NONE"
        } else if is_compatible {
            return Vec::new();
        } else if self.reasons.is_empty() {
            "the reader accepts less than the writer; widen the reader"
        } else {
            return self.reasons;
        };
        vec![Incompatibility { path: String::new(), message: message.to_owned() }]
    }
}
