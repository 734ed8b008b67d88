//! Changes of the cluster-wide topic defaults, through any broker and while nodes fail.

use tidemark_controller::{AlterTopic, ChangeTopicDefaults, Command};
use tidemark_protocol::messages::TopicSettings;

use super::{FaultClass, NodeId, Verdict, World};

const MINIMUM: &str = "min_insync_replicas";
const TIMEOUT_MS: u32 = 4_000;

impl World {
    /// Sets or removes a default. Only the minimum ISR size has an effect within a run, on the topics that
    /// stop setting it themselves.
    pub(super) fn change_defaults(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::TopicDefaults, id);
        let shape = &self.shape;
        let topics = shape.topics.iter().chain(&shape.kept).chain(&shape.coordinated);
        let most = topics.map(|it| u64::from(it.replication_factor)).min().unwrap_or(1);
        let least = if shape.survives_damage { 2 } else { 1 };
        let minimum = self.core.draw(least, most.max(least)).to_string();
        let days = format!("{}d", self.core.draw(1, 9));
        let mut changes =
            [(MINIMUM, minimum), ("retention_ms", days.clone()), ("delete_retention_ms", days)]
                .map(|(name, value)| (name.to_owned(), self.core.chance(700).then_some(value)))
                .to_vec();
        changes.retain(|_| self.core.chance(600));
        let change =
            ChangeTopicDefaults::Alter { changes: changes.into_iter().collect(), may_delete: true };
        self.with_process(id, |process, _| {
            process.broker.change_topic_defaults(change, TIMEOUT_MS);
        });
        if self.core.chance(500) {
            let name = self.core.random.pick(&self.shape.topics).name.clone();
            let (set, unset) = (TopicSettings::new(), vec![MINIMUM.to_owned()]);
            let command = AlterTopic { name, set, unset, validate_only: false, given: None };
            self.submit(Command::AlterTopic(command));
        }
        if self.core.chance(300) {
            let victim = *self.core.random.pick(&self.shape.nodes);
            return self.crash_one(victim);
        }
        Ok(())
    }
}
