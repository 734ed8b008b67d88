//! Checks that a fail-back reverses a promotion. It may replace topics, so it must never take the cluster
//! that is in use for the one that was left, as it would if it were run twice or in the wrong direction.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use tidemark_mirror_core::{
    adoption::{InUse, LastBatch, Promotions, ends_at_promotion},
    kafka::{Limit, ReadState},
    verdict::Kind,
};
use tidemark_protocol::{
    ErrorCode, TopicPartition,
    messages::{PromotedTopic, StateRequest, StateResponse},
};
use tokio::time::Instant;

use super::{Check, SAMPLING_TIME};
use crate::{
    client::{Client, wanted},
    topics,
};

type Promoted = BTreeMap<String, PromotedTopic>;

/// The source's promotions, by topic. The result is empty if the source is Kafka or an earlier
/// release.
pub(crate) async fn promoted_at_source(client: &mut Client) -> Result<Promoted, String> {
    match client.call_optional(ReadState::new(StateRequest::Promotions)).await? {
        Some(Ok(StateResponse::Promotions(promoted))) => {
            Ok(promoted.into_iter().map(|it| (it.name.clone(), it)).collect())
        }
        Some(Err(failure)) if failure.code != ErrorCode::UnsupportedApi => {
            Err(format!("the source does not tell its promotions: {failure}"))
        }
        _ => Ok(Promoted::new()),
    }
}

impl Check<'_> {
    /// Makes an adoption copy access if the mirror that it reverses did. Breaks if a fail-back has nothing
    /// to reverse.
    pub(super) async fn inspect_promotions(&mut self) -> Result<ControlFlow<()>, String> {
        let cluster = Arc::clone(&self.client.cluster);
        let own_id = &self.mirrors.node.cluster_id;
        let mut promoted = promoted_at_source(&mut self.client).await?;
        if promoted.values().any(|it| it.source == *own_id) {
            promoted.retain(|_, it| it.source == *own_id);
        } else if let Some(PromotedTopic { source, .. }) = promoted.values().next() {
            self.warn(format!(
                "the source was a standby of cluster {source}, and not of this one; continue only if \
                 this cluster replaces that one, as after a restore"
            ));
        }
        let selected = topics::selected(&cluster, &self.request.config);
        let selected: Vec<_> = selected.map(|(name, _)| Arc::clone(name)).collect();
        if self.request.is_fail_back
            && self.inspect_direction(&selected, &promoted).await?.is_break()
        {
            return Ok(ControlFlow::Break(()));
        }
        let copied_access = |name: &Arc<str>| {
            promoted.get(&**name).is_some_and(|promotion| promotion.copied_access)
        };
        let inherits = selected.iter().any(copied_access)
            || self
                .image
                .mirror(self.request.name)
                .is_some_and(|mirror| mirror.config.copies_access);
        if inherits && !std::mem::replace(&mut self.request.config.copies_access, true) {
            let text = "the mirror also copies ACLs, quotas and users";
            self.findings.push(Kind::Information.of_mirror(text));
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn inspect_direction(
        &mut self,
        selected: &[Arc<str>],
        promoted: &Promoted,
    ) -> Result<ControlFlow<()>, String> {
        let image = Arc::clone(&self.image);
        let mirror = self.request.name;
        let has_promoted = selected.iter().any(|name| promoted.contains_key(&**name));
        // An operator who knows better has adopted topics.
        let has_adopted = image.topics_of_mirror(mirror).any(|(it, _)| image.is_adopted(it.id));
        let adopt = format!(
            "if the applications do run on the source, run `tidemark mirror start {mirror} --adopt` first"
        );
        if !has_promoted && !has_adopted {
            self.findings.push(Kind::WrongDirection.of_mirror(format!(
                "the source has no record of promoting these topics, so there is nothing to reverse; {adopt}"
            )));
            return Ok(ControlFlow::Break(()));
        }
        let is_new =
            |name: &&Arc<str>| image.topic(name).is_none() && !promoted.contains_key(&***name);
        let text = "exists only at the source, and is copied too; add --exclude if an earlier mirror left it out";
        self.findings
            .extend(selected.iter().filter(is_new).map(|topic| Kind::Caveat.of_topic(topic, text)));
        let mut used_here = Vec::new();
        let mut unrelated = Vec::new();
        let existing = selected.iter().filter_map(|name| image.topic(name));
        for topic in existing.filter(|it| image.mirrored(it.id).is_none()) {
            let here = image.promotion(topic.id).filter(|it| it.source == self.client.cluster.id);
            let at_source = promoted.get(&*topic.name).map(|it| it.epoch);
            match (Promotions { here: here.map(|it| it.epoch), at_source }).in_use() {
                InUse::Here => used_here.push(&topic.name),
                InUse::Unknown => unrelated.push(&topic.name),
                InUse::Source => {}
            }
        }
        if used_here.is_empty() && unrelated.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        let has_copies = image.topics_of_mirror(mirror).next().is_some();
        if used_here.len() == selected.len()
            && !has_copies
            && self.is_left_as_promoted(selected).await?
        {
            self.response.is_complete = true;
            return Ok(ControlFlow::Break(()));
        }
        let text =
            format!("was last promoted here, so this cluster counts as the one in use; {adopt}");
        self.findings.extend(used_here.iter().map(|it| Kind::WrongDirection.of_topic(it, &*text)));
        let text = "exists in both clusters, but the source has not promoted it; exclude it, or export \
                    it and delete it here";
        self.findings.extend(unrelated.iter().map(|it| Kind::WrongDirection.of_topic(it, text)));
        Ok(ControlFlow::Break(()))
    }

    /// Whether the source's logs still end where they did when these topics were promoted here.
    async fn is_left_as_promoted(&mut self, names: &[Arc<str>]) -> Result<bool, String> {
        let image = Arc::clone(&self.image);
        let cluster = Arc::clone(&self.client.cluster);
        let mut partitions = Vec::new();
        for topic in names.iter().filter_map(|name| image.topic(name)) {
            let source = &cluster.topics[&topic.name];
            for (partition, _) in (0..).zip(&source.partitions) {
                let id = TopicPartition { topic_id: topic.id, partition };
                let found = wanted(&topic.name, source, partition, |_| 0);
                partitions.extend(found.map(|(leader, wanted)| (id, leader, wanted)));
            }
        }
        let ends = self.client.limits(&partitions, Limit::HighWatermark).await?;
        let deadline = Instant::now() + SAMPLING_TIME;
        for (id, leader, wanted) in partitions {
            let unknown =
                |why| format!("the source does not tell the end of {}: {why}", wanted.topic);
            let end = ends[&id].clone().map_err(unknown)?;
            let promoted_at = image.promoted_at(id).map_or(0, |it| it.offset);
            let compared = if (1..promoted_at).contains(&end) {
                self.continues(id, end, leader, wanted, deadline).await?
            } else {
                None
            };
            let last = match compared {
                Some(Ok(())) => LastBatch::Equal,
                Some(Err(_)) => LastBatch::Different,
                None => LastBatch::Uncompared,
            };
            if !ends_at_promotion(end, promoted_at, last) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
