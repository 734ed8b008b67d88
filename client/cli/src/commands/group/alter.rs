//! `tidemark group alter`: change the settings of a share group or a Streams group.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use clap::{ArgGroup, Args};
use serde::Serialize;
use tidemark_client::{Admin, ErrorCode, NewTopic, TopicChanges};
use tidemark_protocol::{
    limits::BATCH_BYTES_MAX,
    messages::QueueSettingsResponse,
    queue::{ACCEPTS_DEAD_LETTERS, setting},
};

use crate::{
    commands::produce::delay,
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows},
        quantity,
    },
    session::Session,
};

/// Change the settings of a share group or a Streams group
///
/// The group need not exist yet. Its workers need no change and no restart. A share group has
/// flags for retries, dead letters, order and delay. --set also takes the `streams.*` settings of a
/// Kafka Streams application.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("changes").required(true).multiple(true).args([
        "attempts", "backoff", "dead_letters", "lock", "order", "on_dead", "delay", "delay_header", "set",
        "unset",
    ])),
    after_help = "\
Examples:
  tidemark group alter mailer --attempts 10 --backoff 1s..5m --dead-letters emails.dead
  tidemark group alter ledger --order key --on-dead block
  tidemark group alter mailer --set share.auto.offset.reset=earliest
  tidemark group alter wordcount --set streams.num.standby.replicas=1

`tidemark group describe GROUP -o wide` lists every setting of a share group."
)]
pub(crate) struct AlterArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,

    /// A record has failed after this many deliveries
    #[arg(long, value_name = "COUNT")]
    attempts: Option<u16>,

    /// The wait before the first retry, and the wait at which it stops doubling; 0 for none
    #[arg(long, value_name = "FIRST[..LONGEST]", value_parser = parse_backoff)]
    backoff: Option<(Duration, Option<Duration>)>,

    /// Copy failed records to this topic. If it does not exist, it is created with unlimited retention
    #[arg(long, value_name = "TOPIC")]
    dead_letters: Option<String>,

    /// How long a worker may hold a record without renewing its lock
    #[arg(long, value_name = "DURATION", value_parser = quantity::parse_duration)]
    lock: Option<Duration>,

    /// With `key`, a record is delivered only when all earlier ones with its key are finished
    #[arg(long, value_parser = ["none", "key"])]
    order: Option<String>,

    /// With key order, whether a failed record blocks its key until it is redriven or skipped
    #[arg(long, value_parser = ["continue", "block"], value_name = "ACTION")]
    on_dead: Option<String>,

    /// Deliver every record no sooner than this long after its timestamp
    #[arg(long, value_name = "DURATION", value_parser = quantity::parse_duration)]
    delay: Option<Duration>,

    /// Whether to honour the delays of single records, as set by `tidemark produce --delay`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    delay_header: Option<bool>,

    /// Setting to change, name=value; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,

    /// Setting to reset to its default; may be repeated
    #[arg(short, long, value_name = "NAME")]
    unset: Vec<String>,
}

fn parse_backoff(text: &str) -> Result<(Duration, Option<Duration>), String> {
    let Some((first, longest)) = text.split_once("..") else {
        return Ok((quantity::parse_duration(text)?, None));
    };
    let (first, longest) = (quantity::parse_duration(first)?, quantity::parse_duration(longest)?);
    if first > longest {
        return Err("the first wait must not exceed the longest, as in 1s..5m".to_owned());
    }
    Ok((first, Some(longest)))
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| format!("expected name=value, such as {}=10", setting::DELIVERY_LIMIT))
}

impl AlterArgs {
    fn changes(&self) -> Result<BTreeMap<String, Option<String>>, CliError> {
        let ms = |duration: Option<Duration>| duration.map(|it| it.as_millis().to_string());
        let flags = [
            (setting::DELIVERY_LIMIT, self.attempts.map(|count| count.to_string())),
            (setting::BACKOFF, ms(self.backoff.map(|(first, _)| first))),
            (setting::BACKOFF_MAX, ms(self.backoff.and_then(|(_, longest)| longest))),
            (setting::DEAD_LETTER_TOPIC, self.dead_letters.clone()),
            (setting::LOCK_DURATION, ms(self.lock)),
            (setting::ORDER, self.order.clone()),
            (setting::ON_DEAD, self.on_dead.clone()),
            (setting::DELAY, ms(self.delay)),
            (setting::DELAY_HEADER, self.delay_header.map(|is_on| is_on.to_string())),
        ];
        let flags = flags.into_iter().filter(|(_, value)| value.is_some());
        let set = self.set.iter().map(|(name, value)| (name.as_str(), Some(value.clone())));
        let mut changes = BTreeMap::new();
        for (name, value) in flags.chain(set).chain(self.unset.iter().map(|name| (&**name, None))) {
            if changes.insert(name.to_owned(), value).is_some() {
                return Err(CliError::usage(format!("setting `{name}` is given twice")));
            }
        }
        if self.dead_letters.is_some() {
            changes
                .entry(setting::DEAD_LETTER_COPIES.to_owned())
                .or_insert(Some("true".to_owned()));
        }
        Ok(changes)
    }
}

#[derive(Serialize)]
struct Altered {
    group: String,
    changes: Vec<Change>,
}

#[derive(Serialize)]
struct Change {
    setting: String,
    before: String,
    after: String,
}

impl Report for Altered {
    const SCHEMA: &'static str = "tidemark/group.alter/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["SETTING", "BEFORE", "NOW"]);
        for change in &self.changes {
            rows.push(vec![change.setting.clone(), change.before.clone(), change.after.clone()]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        vec![self.group.clone()]
    }
}

pub(super) async fn run(session: &Session, args: AlterArgs) -> Result<Exit, CliError> {
    let (changes, admin) = (args.changes()?, session.admin().await?);
    let before = admin.queue_settings(&args.group).await?;
    if let Some(delay) = args.delay {
        require_retention(&admin, &args.group, delay).await?;
    }
    let undo = match &args.dead_letters {
        Some(topic) => prepare_dead_letters(&admin, topic).await?,
        None => None,
    };
    let names: Vec<_> = changes.keys().cloned().collect();
    // The usual hint for a wrong setting is about topics.
    let without_hint = |error| CliError { hint: None, ..CliError::from(error) };
    let altered = admin.alter_queue(&args.group, changes).await;
    if altered.as_ref().is_err_and(|error| !error.is_indeterminate())
        && let (Some(topic), Some(undo)) = (&args.dead_letters, undo)
        && let Err(error) = admin.alter_topic(topic, undo).await
    {
        output::note(format_args!("topic {topic} still has {ACCEPTS_DEAD_LETTERS}=true: {error}"));
    }
    let after = altered.map_err(without_hint)?;
    let value = |settings: &QueueSettingsResponse, name: &str| {
        settings.given.get(name).or(settings.defaults.get(name)).cloned().unwrap_or_default()
    };
    let changes = names.into_iter().map(|setting| Change {
        before: value(&before, &setting),
        after: value(&after, &setting),
        setting,
    });
    session.output.print(&Altered { group: args.group, changes: changes.collect() })?;
    Ok(Exit::Success)
}

/// Looks at the topics that the group reads already, as far as the user may see them.
async fn require_retention(admin: &Admin, group: &str, delay: Duration) -> Result<(), CliError> {
    let partitions = admin.describe_queue(group).await.map_or_default(|it| it.partitions);
    let ids: BTreeSet<_> = partitions.iter().map(|it| it.partition.topic_id).collect();
    for topic in admin.topic_names(ids).await.unwrap_or_default().values() {
        delay::require_retention(admin, topic, delay).await?;
    }
    Ok(())
}

/// Makes sure that the topic exists and accepts dead letters. Returns how to undo a change of its settings.
async fn prepare_dead_letters(
    admin: &Admin,
    topic: &str,
) -> Result<Option<TopicChanges>, CliError> {
    match admin.describe_topic(topic).await {
        Ok(described) => {
            // A user who may not see the settings learns from the broker if the topic does not accept them.
            let own = described.settings.iter().find(|it| it.name == ACCEPTS_DEAD_LETTERS);
            if own.is_none_or(|it| it.value != "true") && !described.settings.is_empty() {
                let set = |value: &str| TopicChanges {
                    set: [(ACCEPTS_DEAD_LETTERS.to_owned(), value.to_owned())].into(),
                    ..TopicChanges::default()
                };
                let unset = vec![ACCEPTS_DEAD_LETTERS.to_owned()];
                let reset = TopicChanges { unset, ..TopicChanges::default() };
                admin.alter_topic(topic, set("true")).await?;
                return Ok(Some(own.map_or(reset, |it| set(&it.value))));
            }
        }
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            let new = NewTopic::new(topic).setting(ACCEPTS_DEAD_LETTERS, "true");
            // No default of the cluster may delete a letter.
            let new =
                new.setting("retention_ms", "unlimited").setting("retention_bytes", "unlimited");
            // The group may come to read any topic, so a letter must have room for any record.
            let new = new.setting("max_batch_bytes", BATCH_BYTES_MAX.to_string());
            admin.create_topic(new.setting("cleanup_policy", "delete")).await?;
            output::note(format_args!("created topic {topic}"));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(None)
}
