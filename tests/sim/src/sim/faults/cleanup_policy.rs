//! Changes the `cleanup_policy` of the user topics whose records have keys.

use tidemark_controller::{AlterTopic, Command};

use super::{FaultClass, Verdict, World};
use crate::sim::shape::{COPIES, KEYED, TRIMMED};

impl World {
    pub(super) fn change_cleanup_policy(&mut self) -> Verdict {
        let mut names = vec![KEYED, TRIMMED, COPIES];
        names.retain(|name| self.model.metadata.image.topic(name).is_some());
        if names.is_empty() {
            return Ok(());
        }
        self.injected(FaultClass::CleanupPolicy, 0);
        let name = (*self.core.random.pick(&names)).to_owned();
        let policy = *self.core.random.pick(&["compact", "delete", "compact,delete"]);
        let (set, unset) = ([("cleanup_policy".to_owned(), policy.to_owned())].into(), Vec::new());
        let command = AlterTopic { name, set, unset, validate_only: false, given: None };
        self.submit(Command::AlterTopic(command));
        Ok(())
    }
}
