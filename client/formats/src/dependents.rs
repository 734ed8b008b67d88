//! What depends on a topic, and is affected by its deletion. For the command line and the console.

use std::time::Duration;

use tidemark_client::Admin;
use tidemark_protocol::{
    messages::{MirrorStatus, Operation, ResourceKind, TopicMetadata},
    quantity::counted,
    queue::ACCEPTS_DEAD_LETTERS,
};

/// Time limit for each question, so that a silent broker does not hold up a confirmation.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Most groups that a warning names.
const GROUPS_NAMED_MAX: usize = 10;

/// Finds the groups, queues and mirrors that use a topic, as far as the user may see them.
#[derive(Debug)]
pub struct Dependents {
    admin: Admin,
    /// `None`: no broker has answered.
    mirrors: Option<Vec<MirrorStatus>>,
}

impl Dependents {
    pub async fn look_up(admin: &Admin) -> Self {
        let admin = admin.clone().with_timeout(TIMEOUT);
        let mirrors = if admin.has_right(Operation::Describe, ResourceKind::Cluster, "").await {
            admin.describe_mirrors().await.ok()
        } else {
            Some(Vec::new())
        };
        Self { admin, mirrors }
    }

    /// One warning for each kind of dependent that the topic has, or may have.
    pub async fn warnings(&self, topic: &TopicMetadata) -> Vec<String> {
        let mut facts = self.groups(topic).await;
        facts.extend(self.dead_letters(&topic.name).await);
        facts.extend(self.mirror(&topic.name));
        facts.iter().map(|fact| format!("{} {fact}", topic.name)).collect()
    }

    async fn groups(&self, topic: &TopicMetadata) -> Vec<String> {
        let unknown = "may be read by groups whose coordinators have not answered".to_owned();
        let Ok((list, summaries)) = self.admin.summarize_groups(Some(topic.id)).await else {
            return vec![unknown];
        };
        let readers = summaries.iter().filter(|(_, summary)| summary.has_partitions);
        let mut names: Vec<_> = readers.map(|(name, _)| format!("`{name}`")).collect();
        let mut facts = Vec::new();
        if !names.is_empty() {
            let groups = counted(names.len() as u64, "group");
            let more = if names.len() > GROUPS_NAMED_MAX { " and others" } else { "" };
            names.truncate(GROUPS_NAMED_MAX);
            facts.push(format!("is read by {groups}: {}{more}", names.join(", ")));
        }
        let is_complete = list.unavailable.is_empty()
            && list.unreachable.is_empty()
            && list.groups.iter().all(|listed| summaries.contains_key(&listed.group));
        facts.extend((!is_complete).then_some(unknown));
        facts
    }

    /// A topic's metadata lacks this setting.
    async fn dead_letters(&self, topic: &str) -> Option<String> {
        let Ok(described) = self.admin.describe_topic(topic).await else {
            return Some("may take dead letters; its settings could not be read".to_owned());
        };
        let mut settings = described.settings.iter();
        let accepts = settings.any(|it| it.name == ACCEPTS_DEAD_LETTERS && it.value == "true");
        accepts.then(|| {
            "takes the dead letters of queues, which cannot be redriven afterwards".to_owned()
        })
    }

    fn mirror(&self, topic: &str) -> Option<String> {
        let Some(mirrors) = &self.mirrors else {
            return Some("may be mirrored; the mirrors could not be listed".to_owned());
        };
        let mirror = mirrors
            .iter()
            .find(|mirror| mirror.topics.iter().any(|mirrored| mirrored.name == topic))?;
        Some(format!("is a copy that mirror `{}` maintains", mirror.name))
    }
}
