//! Copies the source's topic defaults, for the topics that are created after a promotion. Copies do not
//! depend on them: each has the effective settings of its source.

use tidemark_controller::{
    ChangeTopicDefaults, DefaultSource, Image, Submission, defaults_of_source,
};
use tidemark_mirror_core::kafka::DescribeConfigs;
use tidemark_node::inventory::State;
use tidemark_protocol::messages::TopicSettings;
use tokio::time::Instant;

use super::{Definition, KAFKA_INTERVAL, Mode, Obstacle, Round};
use crate::{CONTROLLER_TIMEOUT, connection::error_name, topics::source_settings};

#[derive(Debug, Default)]
pub(super) struct Memory {
    read_at: Option<Instant>,
    defaults: Option<Result<TopicSettings, String>>,
}

impl Definition for Memory {
    const STATE: State = State::TopicDefaults;

    async fn read(&mut self, round: &mut Round<'_>) -> Result<(), Obstacle> {
        let is_recent = self.read_at.is_some_and(|at| at.elapsed() < KAFKA_INTERVAL);
        if !is_recent || round.mode != Mode::Follow {
            *self = Self { read_at: Some(Instant::now()), defaults: Some(read(round).await?) };
        }
        Ok(())
    }

    fn is_same(&self, other: &Self) -> bool {
        self.defaults == other.defaults
    }
}

pub(super) async fn copy(round: &mut Round<'_>, memory: &mut Memory) -> Result<(), Obstacle> {
    memory.read(round).await?;
    let theirs = match memory.defaults.clone().expect("they were just read") {
        Ok(theirs) => theirs,
        // `mirror check` reports that it cannot read the source's broker settings.
        Err(_) if round.mode == Mode::Check => return Ok(()),
        Err(why) => return Err(Obstacle::Unavailable(why)),
    };
    let (node, image) = (&round.mirrors.node, round.mirrors.node.image());
    let is_copied = image.would_copy_defaults(round.name, round.config);
    let ours = image.topic_defaults().set_in(DefaultSource::Mirror);
    if is_copied && round.mode.stores() && *ours != theirs {
        round.confirm(memory).await?;
        let change =
            ChangeTopicDefaults::Copy { mirror: round.name.to_owned(), defaults: theirs.clone() };
        let submission = Submission::ChangeTopicDefaults(change.clone());
        let images = node.images.clone();
        let is_done = |image: &Image| image.has_defaults_change(&change);
        let copied =
            node.control.submit_until(&submission, images, is_done, CONTROLLER_TIMEOUT).await;
        copied.map_err(|failure| Obstacle::Unavailable(failure.message))?;
        tracing::info!(mirror = round.name, old = ?ours, new = ?theirs, "topic defaults copied");
    }
    let differs =
        |(name, value): &(&String, &String)| match image.topic_defaults().values(name).next() {
            None | Some((DefaultSource::Mirror, _)) if is_copied => false,
            ours => ours.is_none_or(|(_, ours)| ours != *value),
        };
    let missing = theirs.iter().filter(differs).map(|(name, it)| format!(" --set {name}={it}"));
    let missing: String = missing.collect();
    if !missing.is_empty() {
        round.warn(format!(
            "copies keep their settings, but new topics here get other defaults than at the source; \
             `tidemark cluster defaults{missing}` sets the source's"
        ));
    }
    Ok(())
}

/// The source's defaults, or why it does not tell them.
async fn read(round: &mut Round<'_>) -> Result<Result<TopicSettings, String>, Obstacle> {
    let broker = round.client.any_broker();
    let described = round.client.call(broker, DescribeConfigs::Broker(broker)).await?;
    Ok(match described.into_iter().next() {
        Some((_, Ok(configs))) => {
            defaults_of_source(&source_settings(&configs)).map_err(|it| it.message)
        }
        Some((_, Err(code))) => Err(format!(
            "{}; they need `DescribeConfigs` on the source's cluster",
            error_name(code)
        )),
        None => Err("the source does not describe its brokers".to_owned()),
    })
}
