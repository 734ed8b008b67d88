//! What a mirror's options leave out, replace or take over.

use tidemark_controller::{ChangeMirror, MirrorPhase};
use tidemark_protocol::{ids::AUDIT_TOPIC_ALIAS, messages::MirrorConfig};

use super::{Check, note};
use crate::topics;

impl Check<'_> {
    /// Whether the mirror has promoted a topic of this name, which it then leaves alone.
    pub(super) fn is_promoted(&self, mirror: &str, name: &str) -> bool {
        let state = self.image.topic(name).and_then(|topic| self.image.mirror_state(topic.id));
        state.is_some_and(|it| it.mirror == mirror && it.phase == MirrorPhase::Promoted)
            || self.image.is_deleted_after_promotion(mirror, name)
    }

    pub(super) fn inspect_options(&mut self, mirror: &str, config: &MirrorConfig, adopts: bool) {
        let (image, cluster) = (&self.image, &self.client.cluster);
        let start = ChangeMirror::Start {
            mirror: mirror.to_owned(),
            config: config.clone(),
            cluster_id: cluster.id.clone(),
            now_ms: 0,
        };
        self.response.blockers.extend(image.has_mirror_change(&start).err().map(|it| it.message));
        let dropped = image.mirror(mirror).map(|known| known.config.dropped_by(config));
        if let Some(dropped) = dropped.filter(|it| !it.is_empty()) {
            self.response.warnings.push(format!(
                "the new options of mirror {mirror} drop {}; `tidemark mirror alter` can set that \
                 again",
                dropped.join(" ")
            ));
        }
        for name in cluster.topics.keys().filter(|it| topics::is_left_to_platform(config, it)) {
            if image.topic(name).is_none() {
                let finding = if &**name == AUDIT_TOPIC_ALIAS {
                    "the audit log has this name here, so it is copied only if --topics names it"
                } else {
                    "the source's platform writes it, so it is copied only if --topics names it"
                };
                note(&mut self.notes, name, finding);
            }
        }
        let writable = image.topics().filter(|it| adopts && image.mirrored(it.id).is_none());
        for topic in writable.filter(|it| topics::is_selected(config, &it.name)) {
            let finding = if cluster.topics.contains_key(&topic.name) {
                "the mirror makes it read-only here, so its producers must have moved to the source"
            } else {
                "exists only here, and stays writable; delete it if the source has deleted it"
            };
            note(&mut self.warnings, &topic.name, finding);
        }
    }
}
