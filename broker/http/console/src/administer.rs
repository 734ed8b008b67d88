//! Creates topics, changes their settings and adds partitions. The brokers validate, authorize and
//! audit each request, as they do for the command line.
//!
//! A request without `confirmed` returns a [`Plan`] and changes nothing. The page shows the plan,
//! and sends it back to have it carried out.

pub(crate) mod deletion;

use axum::body::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_client::{Admin, AdminError, NewTopic, TopicChanges};
use tidemark_controller::settings::{self, BUCKET, SCHEMAS, SETTINGS, WITHOUT_EFFECT};
use tidemark_formats::{
    consent::{self, Assessment, TopicChange},
    topic_changes::{self, Change, KEYS_MOVE, NO_VALUE},
};
use tidemark_protocol::{
    TopicId,
    messages::{TopicMetadata, TopicSettings},
};

use crate::{
    CHANGE_TIMEOUT,
    failure::{Failure, Outcome, respond},
    session::Session,
    write::parse,
};

/// What a request would change.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Plan {
    changes: Vec<Change>,
    warnings: Vec<String>,
    /// Whether the change harms records that exist now.
    needs_consent: bool,
}

impl Plan {
    fn new(changes: Vec<Change>, assessment: Assessment, other_warnings: Vec<String>) -> Self {
        let needs_consent = assessment.needs_consent();
        let warnings = [assessment.reasons, assessment.warnings, other_warnings].concat();
        Self { changes, warnings, needs_consent }
    }

    /// Returns the plan. First makes the `change` if the user has confirmed this very plan, so that no
    /// warning goes unseen, and no value is overwritten unseen.
    async fn carry_out<T>(
        self,
        confirmed: Option<Self>,
        change: impl Future<Output = Result<T, AdminError>>,
    ) -> Outcome {
        if let Some(confirmed) = confirmed {
            if confirmed != self {
                let message =
                    "the topic or the cluster has changed since the preview; preview again";
                return Err(Failure::conflict(message));
            }
            change.await.map_err(Failure::of_change)?;
        }
        respond(&self)
    }
}

/// A topic as the page has loaded it.
#[derive(Deserialize)]
pub(crate) struct Loaded {
    name: String,
    id: String,
}

impl Loaded {
    fn id(&self) -> Result<TopicId, Failure> {
        TopicId::parse(&self.id)
            .ok_or_else(|| Failure::bad_request("the topic's id is not valid; reload the page"))
    }

    /// The topic now, unless another one has taken its name.
    async fn current(&self, admin: &Admin) -> Result<TopicMetadata, Failure> {
        let id = self.id()?;
        let topics = admin.newest_metadata(Some(vec![self.name.clone()])).await?.topics;
        let topic = topics.into_iter().next();
        let topic = topic.ok_or(AdminError::UnknownTopic { topic: self.name.as_str().into() })?;
        if topic.id == id { Ok(topic) } else { Err(self.gone()) }
    }

    fn gone(&self) -> Failure {
        Failure::conflict(format!(
            "the topic {} that this page loaded has already been deleted. A newer topic with that \
             name is left as it is; reload the page to see it",
            self.name
        ))
    }
}

#[derive(Serialize)]
struct KnownSetting {
    name: &'static str,
    doc: &'static str,
}

/// The settings that have an effect, for the page to suggest.
pub(crate) async fn known_settings() -> Outcome {
    let all = SETTINGS.iter().chain(BUCKET).chain(SCHEMAS);
    respond(&all.map(|it| KnownSetting { name: it.name, doc: it.doc }).collect::<Vec<_>>())
}

/// Parses settings as the command line has them: `name=value`.
fn parse_settings(written: &[String]) -> Result<TopicSettings, Failure> {
    let pairs: Result<_, _> = written.iter().map(|it| topic_changes::parse_setting(it)).collect();
    pairs.and_then(topic_changes::settings).map_err(Failure::bad_request)
}

/// Warns of settings that are accepted, but will not do what the user expects.
async fn ineffective(admin: &Admin, set: &TopicSettings) -> Vec<String> {
    let known = set.keys().filter_map(|name| settings::find(name).ok());
    let ignored = known.filter(|it| WITHOUT_EFFECT.iter().any(|other| other.name == it.name));
    let mut warnings: Vec<_> = ignored
        .map(|it| {
            format!("`{}` is accepted for compatibility with Kafka, but has no effect", it.name)
        })
        .collect();
    warnings.extend(topic_changes::unknown_racks(admin, set).await);
    warnings
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Create {
    name: String,
    partitions: Option<u32>,
    replication_factor: Option<u16>,
    set: Vec<String>,
    confirmed: Option<Plan>,
}

pub(crate) async fn create(session: Session, body: Bytes) -> Outcome {
    let Create { name, partitions, replication_factor, set, confirmed } = parse(&body)?;
    let settings = parse_settings(&set)?;
    let topic = NewTopic { partitions, replication_factor, settings, ..NewTopic::new(name) };
    let admin = session.admin().await?;
    let validated = admin.create_topic(topic.clone().validate_only()).await?;
    let shape = [
        ("partitions".to_owned(), validated.partitions.to_string()),
        ("replication_factor".to_owned(), validated.replication_factor.to_string()),
    ];
    let values = shape.into_iter().chain(validated.settings);
    let changes =
        values.map(|(setting, after)| Change { setting, before: NO_VALUE.to_owned(), after });
    let warnings = ineffective(&admin, &topic.settings).await;
    let plan = Plan::new(changes.collect(), Assessment::default(), warnings);
    plan.carry_out(confirmed, admin.with_timeout(CHANGE_TIMEOUT).create_topic(topic)).await
}

/// Names only the settings that the user has edited. All others keep their values.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Alter {
    topic: Loaded,
    set: Vec<String>,
    unset: Vec<String>,
    confirmed: Option<Plan>,
}

pub(crate) async fn alter(session: Session, body: Bytes) -> Outcome {
    let Alter { topic, set, unset, confirmed } = parse(&body)?;
    let asked =
        topic_changes::checked(parse_settings(&set)?, unset).map_err(Failure::bad_request)?;
    if asked.set.is_empty() && asked.unset.is_empty() {
        return Err(Failure::bad_request("change, add or reset at least one setting"));
    }
    let admin = session.admin().await?;
    let topic = topic.current(&admin).await?;
    let before = admin.describe_topic(&topic.name).await?;
    let dry_run = TopicChanges { validate_only: true, ..asked.clone() };
    let after = admin.alter_topic(&topic.name, dry_run).await?.settings;
    let plan = Plan::new(
        topic_changes::compare(&asked, &before.settings, &after),
        consent::assess(&admin, &before, TopicChange::Settings(&after)).await,
        ineffective(&admin, &asked.set).await,
    );
    let admin = admin.with_timeout(CHANGE_TIMEOUT);
    plan.carry_out(confirmed, admin.alter_topic(&topic.name, asked)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddPartitions {
    topic: Loaded,
    total: u32,
    confirmed: Option<Plan>,
}

pub(crate) async fn add_partitions(session: Session, body: Bytes) -> Outcome {
    let AddPartitions { topic, total, confirmed } = parse(&body)?;
    let admin = session.admin().await?;
    let topic = topic.current(&admin).await?;
    let present = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    topic_changes::check_growth(&topic.name, present, total).map_err(Failure::conflict)?;
    admin.add_partitions(&topic.name, total, true).await?;
    let change = Change {
        setting: "partitions".to_owned(),
        before: present.to_string(),
        after: total.to_string(),
    };
    let described = admin.describe_topic(&topic.name).await?;
    let assessment = consent::assess(&admin, &described, TopicChange::MorePartitions).await;
    // An empty topic gets the warning too, because records can arrive before the user confirms.
    let plan = Plan::new(vec![change], assessment, vec![KEYS_MOVE.to_owned()]);
    let admin = admin.with_timeout(CHANGE_TIMEOUT);
    plan.carry_out(confirmed, admin.add_partitions(&topic.name, total, false)).await
}
