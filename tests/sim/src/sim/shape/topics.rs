//! Draws the shape of a topic, and builds the command that creates it.

use tidemark_controller::{CreateTopic, settings};
use tidemark_protocol::messages::TopicSettings;

use super::TopicShape;
use crate::{
    random::Random,
    sim::{core::Core, world::World},
};

pub(super) fn draw_topic(random: &mut Random, at: u64, nodes: usize) -> TopicShape {
    let nodes = u64::try_from(nodes).expect("the number is small");
    let replication_factor = *random.pick(&[1, 2, 3, 3, 3, 3, 4]);
    let replication_factor = replication_factor.min(nodes);
    let min_insync_replicas = match replication_factor {
        1 => 1,
        2 => random.between(1, 3),
        most => random.between(1, most),
    };
    TopicShape {
        name: format!("topic-{at}"),
        partitions: u32::try_from(random.between(1, 4)).expect("the number is small"),
        replication_factor: u16::try_from(replication_factor).expect("the number is small"),
        min_insync_replicas: u16::try_from(min_insync_replicas).expect("the number is small"),
        durable: !random.one_in(5),
        max_bytes: TopicShape::SMALL_BYTES,
        segment_ms: random.between(1_000, 20_000),
        retention_ms: None,
        retention_bytes: None,
        delete_retention_ms: None,
        local_retention: None,
    }
}

impl TopicShape {
    /// This limit lets even a short run fill segments.
    pub const SMALL_BYTES: usize = 64 << 10;

    /// Builds the command that creates the topic, with a new random id.
    pub fn command(&self, core: &mut Core) -> CreateTopic {
        let mut settings = TopicSettings::default();
        let mut set = |name: &str, value: String| {
            settings.insert(name.to_owned(), value);
        };
        set("min_insync_replicas", self.min_insync_replicas.to_string());
        set("durability", if self.durable { "disk" } else { "memory" }.to_owned());
        set("max_batch_bytes", self.max_bytes.to_string());
        set("segment_bytes", self.max_bytes.to_string());
        set("segment_ms", self.segment_ms.to_string());
        if let Some(delete_retention_ms) = self.delete_retention_ms {
            set("cleanup_policy", "compact".to_owned());
            set("delete_retention_ms", delete_retention_ms.to_string());
            // Some logs are compacted when they reach an age, however little has changed, and the
            // others as soon as they are dirty.
            if delete_retention_ms % 2 == 0 {
                set("max_compaction_lag_ms", (1_000 + delete_retention_ms).to_string());
            } else {
                set("min_cleanable_dirty_ratio", "0.01".to_owned());
            }
        }
        if let Some(retention_ms) = self.retention_ms {
            set("retention_ms", retention_ms.to_string());
        }
        if let Some(retention_bytes) = self.retention_bytes {
            set("retention_bytes", retention_bytes.to_string());
        }
        let mut given = None;
        if let Some((name, limit)) = self.local_retention {
            set("remote.storage.enable", "true".to_owned());
            set(name, limit.to_string());
            let canonical = settings::canonical(&settings).expect("a shape's settings are valid");
            settings = settings::understood(given.insert(canonical));
        }
        CreateTopic {
            name: self.name.clone(),
            id: World::draw_topic_id(core),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            settings,
            seed: core.random.next_u64(),
            validate_only: false,
            given,
            replicas: Vec::new(),
        }
    }
}
