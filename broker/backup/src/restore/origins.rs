//! Records which consistent cut each restored topic came from.
//!
//! Invariant: a restore succeeds only if each of its topics that exists already came from the same cut, or,
//! for a restore without one, from none. Equal records do not show that, because the topic's groups can still
//! have the offsets of another time. The receipt is stored before the topic is created.

use tidemark_controller::{Image, names::quote};
use tidemark_protocol::{ErrorCode, Failure, TopicId, TopicPartition};

use super::{Restore, receipts::Items};

/// The receipts have the items `ID` and `ID CUT` for each topic of a consistent restore.
pub(super) struct Origins<'a> {
    restore: &'a Restore<'a>,
    items: Items<'a>,
}

impl<'a> Origins<'a> {
    pub(super) async fn load(restore: &'a Restore<'a>) -> Result<Self, Failure> {
        Ok(Self { restore, items: Items::load(restore, "cuts").await? })
    }

    /// The id of a topic that is about to be created. It is never the source's, so they share no manifest.
    pub(super) fn new_id(&mut self) -> TopicId {
        let id = TopicId(self.restore.broker.tasks.random_id().into_bytes());
        if let Some(cut) = self.restore.plan.consistent() {
            self.items.add(id.to_string());
            self.items.add(format!("{id} {}", cut.identity()));
        }
        id
    }

    pub(super) fn refuse_mixture(&self, name: &str, id: TopicId) -> Result<(), Failure> {
        let how = match self.restore.plan.consistent() {
            Some(cut) if !self.items.was_restored(&format!("{id} {}", cut.identity())) => {
                "but not to this cut; repeat the flags of that restore, such as `--latest`"
            }
            None if !self.items.is_due(&id.to_string()) => {
                "to a consistent cut; resume that with `--consistent`, or add `--again`"
            }
            _ => return Ok(()),
        };
        let message = format!("topic {} was already restored, {how}", quote(name));
        Err(Failure::new(ErrorCode::TopicExists, message))
    }

    /// Refuses any restored topic with the name of one of the source's, even if the cut does not have it.
    pub(super) fn refuse_others(&self, image: &Image) -> Result<(), Failure> {
        let namesakes = self.restore.catalog.topics.iter().filter_map(|it| image.topic(&it.name));
        let first = |topic_id| TopicPartition { topic_id, partition: 0 };
        namesakes
            .filter(|topic| image.tiering(first(topic.id)).origin.is_some())
            .try_for_each(|topic| self.refuse_mixture(&topic.name, topic.id))
    }

    pub(super) async fn store(self) -> Result<(), Failure> {
        self.items.store().await
    }
}
