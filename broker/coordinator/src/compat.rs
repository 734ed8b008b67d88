//! Released items that only other programs use. Each is re-exported at its released path.

use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::{
    Topics, TransactionCoordinator,
    groups::{Committer, state::Group},
    transactions::TransactionDecision,
};

impl TransactionCoordinator {
    /// [`Self::on_start`].
    #[doc(hidden)]
    pub fn settle(&mut self) -> TransactionDecision {
        self.on_start()
    }
}

impl Group {
    /// [`Self::member_of_instance`].
    #[doc(hidden)]
    pub fn instance(&self, instance: &str) -> Option<&str> {
        self.member_of_instance(instance)
    }
}

#[expect(non_upper_case_globals, reason = "they were variants")]
impl Committer {
    #[doc(hidden)]
    pub const Outside: Self = Self::NonMember;
    #[doc(hidden)]
    pub const Unnamed: Self = Self::LegacyProducer;
}

// A panic cannot leave its `Readers` half changed: a new set of rules replaces the old one.
impl UnwindSafe for Topics {}
impl RefUnwindSafe for Topics {}
