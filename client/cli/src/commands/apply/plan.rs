//! Decides which changes make a cluster what the files ask for, and in which order. It does no I/O.
//!
//! Invariants:
//!
//! 1. A plan follows from the two states alone. So a repetition completes an interrupted run, and a second plan is empty.
//! 2. A topic is deleted only if a file marks it absent, and after everything that is created or altered.
//! 3. No topic has, even for a moment, a default that the files would not leave it with.

mod access;

use std::collections::BTreeSet;

use tidemark_protocol::{
    messages::TopicSettings,
    queue::{ACCEPTS_DEAD_LETTERS, setting::DEAD_LETTER_TOPIC},
};

use super::{
    change::{Change, Edit, Edits},
    file::{self, Origin, Settings},
    present::{self, Present},
    wanted::{Defined, Wanted},
};
use crate::exit::{CliError, Exit};

/// What the command line has chosen.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    pub(super) prunes: bool,
    /// Whether a topic keeps what it has beyond its definition.
    pub(super) merges_topics: bool,
}

/// The changes of one stage are made only after all those of the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Schemas,
    /// A topic gets its own values before a default changes under it.
    OwnSettings,
    Defaults,
    /// A topic loses its own value only after the default that replaces it has changed.
    InheritedSettings,
    Topics,
    Groups,
    Access,
    SchemaDeletions,
    Deletions,
    /// A mode that forbids changes comes after all others.
    Modes,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) stage: Stage,
    pub(super) change: Change,
    /// `None`: it removes something that no file has.
    pub(super) at: Option<Origin>,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// In the order in which they are made.
    pub(super) steps: Vec<Step>,
    /// What differs, and is left as it is.
    pub(super) notes: Vec<String>,
}

impl Plan {
    /// `schemas` are the steps for the registry, which only requests can tell.
    pub(super) fn new(
        wanted: &Wanted,
        present: &Present,
        schemas: Vec<Step>,
        options: Options,
    ) -> Result<Self, CliError> {
        let mut plan = Self { steps: schemas, notes: Vec::new() };
        let mut defaults = Edits::new();
        if let Some(Defined { value, at }) = &wanted.topic_defaults {
            defaults = edits(&present.topic_defaults, value);
            if !defaults.is_empty() {
                plan.add(Stage::Defaults, Change::TopicDefaults(defaults.clone()), at);
            }
        }
        for (name, topic) in &wanted.topics {
            match present.topics.get(name) {
                None if topic.value.absent => {}
                None => plan.create_topic(name, topic),
                Some(existing) if topic.value.absent => {
                    let deletion = Change::DeleteTopic { name: name.clone(), id: existing.id };
                    plan.add(Stage::Deletions, deletion, &topic.at);
                }
                Some(existing) => {
                    plan.resize_topic(name, topic, existing, options)?;
                    plan.alter_topic(name, topic, existing, &defaults, options)?;
                }
            }
        }
        for (name, Defined { value, at }) in &wanted.groups {
            let edits = edits(present.groups.get(name).unwrap_or(&TopicSettings::new()), value);
            if !edits.is_empty() {
                plan.add(Stage::Groups, Change::AlterGroup { name: name.clone(), edits }, at);
            }
        }
        plan.check_dead_letters(wanted, present, options)?;
        if let Some(existing) = &present.access {
            plan.change_access(wanted, existing, options.prunes)?;
        }
        plan.steps.sort_by_key(|step| step.stage);
        Ok(plan)
    }

    /// A group's topic for dead letters has to accept them, unless the plan changes neither of the two.
    fn check_dead_letters(
        &self,
        wanted: &Wanted,
        present: &Present,
        options: Options,
    ) -> Result<(), CliError> {
        let mut groups = BTreeSet::new();
        let mut topics = BTreeSet::new();
        for step in &self.steps {
            match &step.change {
                Change::AlterGroup { name, .. } => groups.insert(name),
                Change::CreateTopic { name, .. }
                | Change::AlterTopic { name, .. }
                | Change::DeleteTopic { name, .. } => topics.insert(name),
                _ => false,
            };
        }
        let listed = wanted.groups.iter().filter_map(|(group, settings)| {
            Some((group, &settings.value.get(DEAD_LETTER_TOPIC)?.value.0, &settings.at))
        });
        let others = present.groups.iter().filter(|(group, _)| !wanted.groups.contains_key(*group));
        let others = others.filter_map(|(group, settings)| {
            let topic = settings.get(DEAD_LETTER_TOPIC)?;
            Some((group, topic, &wanted.topics.get(topic)?.at))
        });
        for (group, topic, at) in listed.chain(others) {
            if topic.is_empty() || !(groups.contains(group) || topics.contains(topic)) {
                continue;
            }
            let stored = present
                .topics
                .get(topic)
                .and_then(|topic| topic.settings.as_ref()?.get(ACCEPTS_DEAD_LETTERS));
            let accepts = match wanted.topics.get(topic).map(|it| &it.value) {
                // If the caller may not read the topic's settings, the check is left to the broker.
                None if present.topics.get(topic).is_some_and(|it| it.settings.is_none()) => {
                    continue;
                }
                None => stored,
                Some(defined) if defined.absent => None,
                Some(defined) => {
                    let own = defined.settings.get(ACCEPTS_DEAD_LETTERS).map(|it| &it.value.0);
                    own.or(stored.filter(|_| options.merges_topics))
                }
            };
            if accepts.is_none_or(|value| value != "true") {
                return Err(at.error(format!("the dead letters of {group} need a topic {topic} with `{ACCEPTS_DEAD_LETTERS}: true`")));
            }
        }
        Ok(())
    }

    fn add(&mut self, stage: Stage, change: Change, at: &Origin) {
        self.steps.push(Step { stage, change, at: Some(at.clone()) });
    }

    fn create_topic(&mut self, name: &str, Defined { value: topic, at }: &Defined<file::Topic>) {
        let creation = Change::CreateTopic {
            name: name.to_owned(),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            settings: topic
                .settings
                .iter()
                .map(|(name, setting)| (name.clone(), setting.value.0.clone()))
                .collect(),
        };
        self.add(Stage::Topics, creation, at);
    }

    fn resize_topic(
        &mut self,
        name: &str,
        Defined { value: topic, at }: &Defined<file::Topic>,
        existing: &present::Topic,
        options: Options,
    ) -> Result<(), CliError> {
        let conflict =
            |why: String| CliError::new(Exit::Conflict, format!("{at}: topic {name} has {why}"));
        let before = existing.partitions;
        let after = topic.partitions.unwrap_or(existing.partitions);
        if after > before {
            let growth =
                Change::AddPartitions { name: name.to_owned(), id: existing.id, before, after };
            self.add(Stage::Topics, growth, at);
        } else if after < before && !options.merges_topics {
            return Err(conflict(format!("{before} partitions, and none can be removed"))
                .with_hint("correct the file"));
        }
        let replicas = existing.replication_factor;
        match topic.replication_factor.filter(|wanted| *wanted != replicas && !options.merges_topics) {
            Some(wanted) => Err(conflict(format!("a replication factor of {replicas}")).with_hint(format!(
                "correct the file, or first move its data with `tidemark partition move {name} --replication-factor {wanted}`"
            ))),
            None => Ok(()),
        }
    }

    fn alter_topic(
        &mut self,
        name: &str,
        Defined { value: topic, at }: &Defined<file::Topic>,
        existing: &present::Topic,
        defaults: &Edits,
        options: Options,
    ) -> Result<(), CliError> {
        let settings = existing.settings.as_ref().ok_or_else(|| {
            CliError::error(format!("{at}: you may not read the settings of topic {name}"))
                .with_hint("an administrator can allow `describe-configs` on it with `tidemark user grant`")
        })?;
        let mut edits = edits(settings, &topic.settings);
        edits.retain(|_, edit| edit.after.is_some() || !options.merges_topics);
        let inherits_change =
            |(name, edit): (&String, &Edit)| edit.after.is_none() && defaults.contains_key(name);
        let shields =
            |(name, edit): (&String, &Edit)| edit.before.is_none() && defaults.contains_key(name);
        let stage = match (edits.iter().any(inherits_change), edits.iter().any(shields)) {
            (true, true) => {
                let why = format!(
                    "topic {name} both takes over and overrides defaults that change at the same time"
                );
                return Err(at
                    .error(why)
                    .with_hint("first apply the values that it gains, and then the rest"));
            }
            (true, false) => Stage::InheritedSettings,
            (false, _) => Stage::OwnSettings,
        };
        if !edits.is_empty() {
            self.add(
                stage,
                Change::AlterTopic { name: name.to_owned(), id: existing.id, edits },
                at,
            );
        }
        Ok(())
    }
}

fn edits(before: &TopicSettings, after: &Settings) -> Edits {
    let edit = |name: &String| {
        let edit = Edit {
            before: before.get(name).cloned(),
            after: after.get(name).map(|setting| setting.value.0.clone()),
        };
        (edit.before != edit.after).then(|| (name.clone(), edit))
    };
    before.keys().chain(after.keys()).filter_map(edit).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidemark_protocol::TopicId;

    use super::*;

    /// Against a topic `t` with two partitions and a retention of its own.
    fn planned(text: &str, options: Options) -> Result<Vec<String>, Exit> {
        let mut wanted = Wanted::default();
        wanted.add_text(Path::new("f"), text).unwrap();
        let settings = Some([("retention_ms".to_owned(), "1000".to_owned())].into());
        let topic =
            present::Topic { id: TopicId::ZERO, partitions: 2, replication_factor: 3, settings };
        let present = Present { topics: [("t".to_owned(), topic)].into(), ..Present::default() };
        let plan = Plan::new(&wanted, &present, Vec::new(), options).map_err(|error| error.exit)?;
        let described = plan.steps.iter().map(|step| step.change.describe());
        Ok(described
            .map(|it| format!("{:?} {} {}", it.action, it.kind, it.details.join(",")))
            .collect())
    }

    #[test]
    fn a_topic_gets_exactly_its_definition_unless_it_is_merged() {
        let merge = Options { merges_topics: true, ..Options::default() };
        let exact = |text| planned(text, Options::default());
        assert_eq!(exact("topics: {t: {}}").unwrap(), ["Update topic retention_ms 1s -> unset"]);
        for text in ["topics: {t: {partitions: 1}}", "topics: {t: {replication_factor: 1}}"] {
            assert_eq!(exact(text), Err(Exit::Conflict));
            assert_eq!(planned(text, merge), Ok(Vec::new()));
        }
        let deletion = exact("topics: {gone: {absent: true}, t: {absent: true}, u: {}}").unwrap();
        assert_eq!(deletion, ["Create topic ", "Delete topic "]);
    }

    #[test]
    fn dead_letters_need_a_topic_that_accepts_them() {
        let with = |topics: &str| {
            let text = format!("groups: {{g: {{{DEAD_LETTER_TOPIC}: t}}}}\ntopics: {topics}");
            planned(&text, Options::default()).map(drop)
        };
        for topics in ["{}", "{t: {}}", "{t: {absent: true}}"] {
            assert_eq!(with(topics), Err(Exit::Usage), "{topics}");
        }
        assert_eq!(with(&format!("{{t: {{settings: {{{ACCEPTS_DEAD_LETTERS}: true}}}}}}")), Ok(()));
    }

    #[test]
    fn no_topic_passes_through_a_default_that_is_not_meant_for_it() {
        let kinds = |topic: &str| {
            let text = format!(
                "topic_defaults: {{retention_ms: 5, segment_ms: 5}}\ntopics: {{t: {{settings: {topic}}}}}"
            );
            let lines = planned(&text, Options::default())?;
            Ok(lines
                .iter()
                .map(|line| line.split(' ').nth(1).unwrap().to_owned())
                .collect::<Vec<_>>())
        };
        assert_eq!(
            kinds("{retention_ms: 1000, segment_ms: 9}").unwrap(),
            ["topic", "topic_defaults"]
        );
        assert_eq!(kinds("{}").unwrap(), ["topic_defaults", "topic"]);
        assert_eq!(kinds("{segment_ms: 9}"), Err(Exit::Usage));
    }
}
