//! What a mirror's options leave out, replace or take over.

use tidemark_controller::ChangeMirror;
use tidemark_mirror_core::verdict::Kind;
use tidemark_protocol::ids::AUDIT_TOPIC_ALIAS;

use super::{Check, Request};
use crate::topics;

impl Check<'_> {
    pub(super) fn inspect_options(&mut self) {
        let Request { name: mirror, ref config, adopts, .. } = self.request;
        let (image, cluster) = (&self.image, &self.client.cluster);
        let start = ChangeMirror::Start {
            mirror: mirror.to_owned(),
            config: config.clone(),
            cluster_id: cluster.id.clone(),
            now_ms: 0,
        };
        let refusal = image.has_mirror_change(&start).err();
        self.findings.extend(refusal.map(|it| Kind::Uncopyable.of_mirror(it.message)));
        let dropped = image.mirror(mirror).map(|known| known.config.dropped_by(config));
        if let Some(dropped) = dropped.filter(|it| !it.is_empty()) {
            let text = format!("the new options of mirror {mirror} drop {}", dropped.join(" "));
            self.findings.push(Kind::DroppedOptions.of_mirror(text));
        }
        for name in cluster.topics.keys().filter(|it| topics::is_left_to_platform(config, it)) {
            if image.topic(name).is_none() {
                let finding = if &**name == AUDIT_TOPIC_ALIAS {
                    "the audit log has this name here, so it is copied only if --topics names it"
                } else {
                    "the source's platform writes it, so it is copied only if --topics names it"
                };
                self.findings.push(Kind::Information.of_topic(name, finding));
            }
        }
        let writable = image.topics().filter(|it| adopts && image.mirrored(it.id).is_none());
        for topic in writable.filter(|it| topics::is_selected(config, &it.name)) {
            let finding = if cluster.topics.contains_key(&topic.name) {
                "the mirror makes it read-only here, so its producers must have moved to the source"
            } else {
                "exists only here, and stays writable; delete it if the source has deleted it"
            };
            self.findings.push(Kind::Caveat.of_topic(&topic.name, finding));
        }
    }
}
