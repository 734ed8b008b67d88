//! Released items that only other programs use. Each is re-exported at its released path.

use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::{
    Topics, TransactionCoordinator,
    groups::{Committer, state::Group},
    transactions::TransactionDecision,
};

#[doc(hidden)]
impl TransactionCoordinator {
    /// [`Self::on_start`].
    pub fn settle(&mut self) -> TransactionDecision {
        self.on_start()
    }
}

#[doc(hidden)]
impl Group {
    /// [`Self::member_of_instance`].
    pub fn instance(&self, instance: &str) -> Option<&str> {
        self.member_of_instance(instance)
    }
}

#[expect(non_upper_case_globals, reason = "they were variants")]
#[doc(hidden)]
impl Committer {
    pub const Outside: Self = Self::NonMember;

    pub const Unnamed: Self = Self::LegacyProducer;
}

// A panic cannot leave its `Readers` half changed: a new set of rules replaces the old one.
impl UnwindSafe for Topics {}
impl RefUnwindSafe for Topics {}
