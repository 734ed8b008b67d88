//! Describes the topic that is copied or exported.

use tidemark_client::{Client, Isolation, OffsetSpec};
use tidemark_protocol::{Offset, messages::TopicSettings};

use super::Without;
use crate::{exit::CliError, session};

/// A topic as others need it to make a copy.
#[derive(Debug)]
pub(in crate::commands::topic) struct Source {
    name: String,
    /// Tells the topic from all others, in all clusters.
    pub(in crate::commands::topic) id: String,
    /// All that the topic or its cluster sets. `None`: the user may not read them.
    pub(in crate::commands::topic) settings: Option<TopicSettings>,
    /// For each partition its first offset, and the offset after its last one.
    pub(in crate::commands::topic) partitions: Vec<(Offset, Offset)>,
}

impl Source {
    pub(in crate::commands::topic) async fn describe(
        client: &Client,
        name: &str,
    ) -> Result<Self, CliError> {
        client.check_advertised().await?;
        // The committed records behind an open transaction belong to the copy too.
        let admin = client.admin().with_isolation(Isolation::ReadUncommitted);
        let topic = session::topic(&admin, name).await?;
        let described = admin.describe_topic(name).await?.settings;
        let settings = (!described.is_empty()).then(|| {
            let set = described
                .into_iter()
                .filter(|setting| !["default", "replicas"].contains(&&*setting.source));
            set.map(|setting| (setting.name, setting.value)).collect()
        });
        let offsets = async |spec: OffsetSpec| {
            let indexes = (0..).take(topic.partitions.len());
            let questions: Vec<_> = indexes.map(|index| (name, index, spec)).collect();
            let answers = admin.list_offsets(&questions).await?.into_iter();
            answers.map(|answer| Ok(answer?.offset)).collect::<Result<Vec<_>, CliError>>()
        };
        let starts = offsets(OffsetSpec::Earliest).await?;
        let ends = offsets(OffsetSpec::Latest).await?;
        Ok(Self {
            name: name.to_owned(),
            id: format!("{}/{}", client.cluster_id(), topic.id),
            settings,
            partitions: starts.into_iter().zip(ends).collect(),
        })
    }

    /// The settings of the copy. Without them it could expire sooner, or be uploaded to a bucket.
    pub(in crate::commands::topic) fn required_settings(
        &self,
        without: Without,
    ) -> Result<TopicSettings, CliError> {
        if without.settings {
            return Ok(TopicSettings::new());
        }
        self.settings.clone().ok_or_else(|| {
            let name = &self.name;
            CliError::error(format!("not authorized to read the settings of `{name}`")).with_hint(
                format!(
                    "an administrator can allow it with `tidemark user grant USER --allow \
                 'describe-configs topic {name}'`; or pass --without-settings"
                ),
            )
        })
    }
}
