//! B25, B27: compares what a restore by time reports with the records and topics that it leaves out.

use tidemark_protocol::{
    Offset, TimestampMs, TopicPartition, ids::REGISTRY_TOPIC, messages::RestoreResponse,
};

use super::{Backup, Source};
use crate::{
    oracle::{Verdict, Violation, require},
    sim::{
        core::{MS, Micros, SECOND},
        shape::GROUPS,
        world::World,
    },
};

impl Backup {
    /// How long before its time a restore may end without a report.
    fn allowed_us(&self) -> Micros {
        self.shape.lag_ms * MS * 5 / 4 + 10 * SECOND
    }

    /// Where the restore ends, if it leaves out copied records and claims to know their times.
    fn early_end(&self, source: &Source, id: TopicPartition) -> Result<Option<Offset>, Violation> {
        let plan = self.plan(id, &self.restored)?;
        Ok(Some(plan.state.end).filter(|end| *end < source.copied_end(id) && !plan.is_approximate))
    }
}

impl Source {
    fn copied_end(&self, id: TopicPartition) -> Offset {
        self.chains.newest(id).map_or(0, |link| link.manifest.end)
    }
}

impl World {
    pub(super) fn check_survey(
        &mut self,
        source: &Source,
        at_ms: TimestampMs,
        survey: &RestoreResponse,
    ) -> Verdict {
        let Self { backup: Some(backup), model, core, .. } = self else { return Ok(()) };
        for topic in &survey.topics {
            let is_about_it =
                |it: &&String| it.contains(&topic.name) || it.contains("partitions may");
            let findings: Vec<_> = survey.shortfalls.iter().filter(is_about_it).cloned().collect();
            for partition in 0..topic.partitions {
                let id = TopicPartition { topic_id: topic.id, partition };
                let plan = backup.plan(id, &backup.restored)?;
                require(!plan.is_approximate || !findings.is_empty(), "B25", || {
                    format!("{id} as of {at_ms} is approximate, and that is no shortfall")
                })?;
                require(plan.history_ms.is_none() || !findings.is_empty(), "B25", || {
                    format!(
                        "the history of {id} as of {at_ms} has expired, and that is no shortfall"
                    )
                })?;
                let end = backup.early_end(source, id)?.unwrap_or(source.copied_end(id));
                core.figures.check("surveyed partitions");
                let times = (at_ms, backup.allowed_us());
                backup.tiers.admits_lack(model, (id, end), times, &findings)?;
            }
        }
        Ok(())
    }

    /// The first step of a restore reports on whole topics, group offsets and schemas.
    pub(super) fn check_plan(
        &self,
        source: &Source,
        at_ms: TimestampMs,
        plan: &RestoreResponse,
    ) -> Verdict {
        let Self { backup: Some(backup), model, .. } = self else { return Ok(()) };
        backup.tiers.has_topics(plan, at_ms, backup.allowed_us())?;
        for (name, subject) in [(GROUPS, "some groups may"), (REGISTRY_TOPIC, "schemas may")] {
            let Some(topic) = model.metadata.image.topic(name) else { continue };
            if plan.shortfalls.iter().any(|it| it.starts_with(subject)) {
                continue;
            }
            for partition in 0..topic.partition_count() {
                let id = TopicPartition { topic_id: topic.id, partition };
                if let Some(end) = backup.early_end(source, id)? {
                    backup.tiers.admits_lack(
                        model,
                        (id, end),
                        (at_ms, backup.allowed_us()),
                        &[],
                    )?;
                }
            }
        }
        Ok(())
    }
}
