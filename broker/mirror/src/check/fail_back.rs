//! Checks that a fail-back reverses a promotion. It may replace topics, so it must never take the cluster
//! that is in use for the one that was left, as it would if it were run twice or in the wrong direction.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_mirror_core::kafka::ReadState;
use tidemark_protocol::{
    ErrorCode,
    messages::{MirrorConfig, PromotedTopic, StateRequest, StateResponse},
};

use super::{Check, note};
use crate::topics;

impl Check<'_> {
    /// Also makes the mirror copy access if the one that it reverses did.
    pub(super) async fn inspect_fail_back(
        &mut self,
        mirror: &str,
        config: &mut MirrorConfig,
    ) -> Result<(), String> {
        let (cluster, own_id) = (Arc::clone(&self.client.cluster), &self.mirrors.node.cluster_id);
        let mut promoted = self.promoted_at_source().await?;
        if promoted.iter().any(|it| it.source == *own_id) {
            promoted.retain(|it| it.source == *own_id);
        } else if let Some(PromotedTopic { source, .. }) = promoted.first() {
            self.response.warnings.push(format!(
                "the source was a standby of cluster {source}, and not of this one; continue only if \
                 this cluster replaces that one, as after a restore"
            ));
        }
        let theirs: BTreeMap<_, _> = promoted.iter().map(|it| (it.name.as_str(), it)).collect();
        let (mut is_reversal, mut copied_access) = (false, false);
        for (name, _) in topics::selected(&cluster, config) {
            let theirs = theirs.get(&**name);
            is_reversal |= theirs.is_some();
            copied_access |= theirs.is_some_and(|it| it.copied_access);
            // A copy was adopted by an earlier run, or by an operator who knows better.
            let topic = self.image.topic(name).filter(|it| self.image.mirrored(it.id).is_none());
            let Some(topic) = topic else { continue };
            let ours = self.image.promotion(topic.id).filter(|it| it.source == cluster.id);
            if ours.map(|it| it.epoch) > theirs.map(|it| it.epoch) {
                let finding = format!(
                    "was last promoted here, so this cluster counts as the one in use; if the applications \
                     do run on the source, run `tidemark mirror start {mirror} --adopt` first"
                );
                note(&mut self.blockers, name, finding);
            } else if theirs.is_none() {
                let finding = "exists in both clusters, but the source has not promoted it; exclude it, or \
                               export it and delete it here";
                note(&mut self.blockers, name, finding);
            }
        }
        if !is_reversal {
            return Err(format!(
                "the source has promoted none of these topics at feature level 5, so there is nothing to \
                 reverse; if it did so at a lower level, use `tidemark mirror start {mirror} --adopt`"
            ));
        }
        config.copies_access |=
            copied_access || self.image.mirror(mirror).is_some_and(|it| it.config.copies_access);
        if config.copies_access {
            self.response.add_notes(["the mirror also copies ACLs, quotas and users".to_owned()]);
        }
        Ok(())
    }

    /// It is empty if the source is Kafka or an earlier release.
    async fn promoted_at_source(&mut self) -> Result<Vec<PromotedTopic>, String> {
        match self.client.call_optional(ReadState::new(StateRequest::Promotions)).await? {
            Some(Ok(StateResponse::Promotions(promoted))) => Ok(promoted),
            Some(Err(failure)) if failure.code != ErrorCode::UnsupportedApi => {
                Err(format!("the source does not tell its promotions: {failure}"))
            }
            _ => Ok(Vec::new()),
        }
    }
}
