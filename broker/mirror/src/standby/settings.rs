//! Copies the settings of share groups and Streams groups. Those that were made or changed here stay.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{ChangeGroupSettings, Image, Submission, names::quote};
use tidemark_coordinator::limits::GROUP_NAME_BYTES_MAX;
use tidemark_mirror_core::{
    kafka::{Config, GroupConfigs, ListConfiguredGroups, ListGroups, Refusable, code},
    rights::Right,
    verdict::Kind,
};
use tidemark_node::{coordinators::group_settings::find, inventory::State};
use tidemark_protocol::{
    messages::{StateRequest, StateResponse, TopicSettings, state_digest},
    queue::SHARE,
};
use tokio::time::Instant;

use super::{
    Definition, KAFKA_INTERVAL, Mode, Obstacle, Round, is_in_use, queue_store, unexpected,
};
use crate::{CONTROLLER_TIMEOUT, connection::error_name, some_of};

/// An entry beside a group's settings, which clients can neither set nor see: the digests of the source
/// and of the settings as they were copied.
pub(crate) const COPIED: &str = "mirror.copied";
/// Groups whose settings one request asks Kafka for.
pub(super) const DESCRIBED_MAX: usize = 500;

#[derive(Debug, Default)]
pub(super) struct Memory {
    revision: Option<u64>,
    kafka_read_at: Option<Instant>,
    groups: BTreeMap<String, TopicSettings>,
    /// Why further groups may have settings.
    hidden: Option<String>,
    /// The mirror's share groups whose settings the source's user may not read.
    denied_queues: BTreeSet<String>,
    /// The names of Kafka's settings that do not exist here, or not with their values.
    unsupported: BTreeSet<String>,
}

pub(super) async fn copy(round: &mut Round<'_>, memory: &mut Memory) -> Result<(), Obstacle> {
    memory.read(round).await?;
    let image = round.mirrors.node.image();
    let origin = origin(round);
    let none = TopicSettings::new();
    let may_remove = memory.hidden.is_none() && !image.is_partly_promoted(round.name);
    let gone = image.configured_groups().filter(|(group, given)| {
        may_remove && is_copy(given, &origin) && !memory.groups.contains_key(*group)
    });
    let gone = gone.map(|(group, _)| (group, &none));
    let wanted = memory.groups.iter().map(|(group, theirs)| (&**group, theirs)).chain(gone);
    let mut changes = Vec::new();
    let mut kept = BTreeSet::new();
    for (group, theirs) in wanted.filter(|(group, _)| round.config.groups.includes(group)) {
        let ours = image.group_settings(group).unwrap_or(&none);
        match change(ours, theirs, &origin, round.config.copies_access) {
            Some(wanted) => changes.push(ChangeGroupSettings::new(group.to_owned(), wanted)),
            None => drop(kept.insert(quote(group))),
        }
    }
    changes.retain(|it| !it.is_in(&image) && (1..=GROUP_NAME_BYTES_MAX).contains(&it.group.len()));
    if !changes.is_empty() && round.mode.stores() && is_in_use(&image) {
        // The workers of such a group run here, whatever becomes of the group at the source.
        for one in queue_store::export_all(round.mirrors).await? {
            if one.topics.iter().any(|(id, _)| image.mirrored(*id).is_none()) {
                let ours = image.group_settings(&one.group).map_or_default(visible);
                let theirs = memory.groups.get(&one.group).map_or_default(visible);
                let dropped = changes.extract_if(.., |it| it.group == one.group).count();
                kept.extend((dropped > 0 && ours != theirs).then(|| quote(&one.group)));
            }
        }
    }
    report(round, memory, kept);
    if !round.mode.stores() || changes.is_empty() {
        return Ok(());
    }
    round.confirm(memory).await?;
    let node = &round.mirrors.node;
    for change in changes {
        let submission = Submission::ChangeGroupSettings(change.clone());
        let images = node.images.clone();
        let is_done = |image: &Image| change.is_in(image);
        node.control.submit_until(&submission, images, is_done, CONTROLLER_TIMEOUT).await?;
    }
    Ok(())
}

/// The beginning of the [`COPIED`] entries of this source.
fn origin(round: &Round<'_>) -> String {
    format!("{:x} ", round.origin())
}

fn is_copy(given: &TopicSettings, origin: &str) -> bool {
    given.get(COPIED).is_some_and(|it| it.starts_with(origin))
}

fn visible(given: &TopicSettings) -> TopicSettings {
    given.clone().into_iter().filter(|(name, _)| find(name).is_ok()).collect()
}

/// What makes a group's settings the source's. `None`: they differ, and were made here. The entries that
/// say who configured dead letters lend those users' rights, so they are only copied with the ACLs.
fn change(
    ours: &TopicSettings,
    theirs: &TopicSettings,
    origin: &str,
    copies_access: bool,
) -> Option<BTreeMap<String, Option<String>>> {
    let present = visible(ours);
    let wanted = visible(theirs);
    let mark = |settings: &TopicSettings| format!("{origin}{:x}", state_digest(settings));
    if !present.is_empty() && ours.get(COPIED) != Some(&mark(&present)) {
        if present != wanted {
            return None;
        }
        // Two mirrors would otherwise take turns.
        if ours.get(COPIED).is_some_and(|it| !it.starts_with(origin)) {
            return Some(BTreeMap::new());
        }
    }
    let is_followed = |name: &&String| copies_access || wanted.is_empty() || find(name).is_ok();
    let names = ours.keys().chain(theirs.keys()).filter(is_followed);
    let value = |name: &String| theirs.get(name).filter(|_| !wanted.is_empty()).cloned();
    let mut changes: BTreeMap<_, _> = names.map(|name| (name.clone(), value(name))).collect();
    changes.insert(COPIED.to_owned(), (!wanted.is_empty()).then(|| mark(&wanted)));
    Some(changes)
}

fn report(round: &mut Round<'_>, memory: &Memory, kept: BTreeSet<String>) {
    if !kept.is_empty() {
        round.warn(format!(
            "these groups keep other settings than the source has, because they were configured or are \
             used here: {}",
            some_of(kept)
        ));
    }
    if !memory.unsupported.is_empty() {
        let names = some_of(&memory.unsupported);
        round.warn(format!("these group settings, or their values, do not exist here: {names}"));
    }
    if !memory.denied_queues.is_empty() {
        round.findings.push(Kind::RightMissing.of_mirror(format!(
            "not copying the settings of share group {}, such as key order and delays; grant the ACL \
             `DescribeConfigs` on it at the source, or leave it out with `tidemark mirror alter {} \
             --exclude-groups`",
            some_of(memory.denied_queues.iter().map(|group| quote(group))),
            round.name
        )));
    } else if let Some(why) = &memory.hidden {
        round.warn(format!("not copying all group settings: {why}; grant that ACL at the source"));
    }
}

impl Definition for Memory {
    const STATE: State = State::GroupSettings;

    async fn read(&mut self, round: &mut Round<'_>) -> Result<(), Obstacle> {
        match round.ask(StateRequest::GroupSettings { known: round.known(self.revision) }).await? {
            Some(StateResponse::GroupSettings { revision, groups, hidden }) => {
                let hidden = (hidden > 0).then(|| {
                    round.client.missing_rights.add(Right::DescribeGroupConfigs, "*");
                    format!("the source's user lacks `DescribeConfigs` on {hidden} groups")
                });
                let revision = Some(revision);
                let groups = groups.into_iter().collect();
                *self = Self { revision, groups, hidden, ..Self::default() };
                if self.hidden.is_some() {
                    // The response does not name the hidden groups, which may be none of the mirror's.
                    let queues = share_groups(round).await?;
                    self.denied_queues = describe(round, &queues, &queues).await?.denied_queues;
                }
            }
            Some(StateResponse::Unchanged) => {}
            Some(_) => return Err(unexpected()),
            None => {
                let is_recent = self.kafka_read_at.is_some_and(|at| at.elapsed() < KAFKA_INTERVAL);
                if !is_recent || round.mode != Mode::Follow {
                    *self = read_kafka(round).await?;
                }
            }
        }
        Ok(())
    }

    fn is_same(&self, other: &Self) -> bool {
        self.groups == other.groups
    }
}

/// The source's share groups that the mirror copies.
async fn share_groups(round: &mut Round<'_>) -> Result<BTreeSet<String>, Obstacle> {
    let mut names = BTreeSet::new();
    for broker in round.client.brokers() {
        let listed = round.client.call(broker, ListGroups).await?.into_iter();
        names.extend(listed.filter(|it| it.protocol_type == SHARE).map(|it| it.name));
    }
    names.retain(|group| round.config.groups.includes(group));
    Ok(names)
}

/// Kafka lists only the groups with settings of their own. Other share groups have those of its brokers.
async fn read_kafka(round: &mut Round<'_>) -> Result<Memory, Obstacle> {
    let kafka_read_at = Some(Instant::now());
    let Some(listed) = round.client.call_optional(Refusable::new(ListConfiguredGroups)).await?
    else {
        // Before 4.1, Kafka has no share groups for production.
        return Ok(Memory { kafka_read_at, ..Memory::default() });
    };
    let unlisted = listed.as_ref().err().map(|code| {
        round.client.missing_rights.add(Right::DescribeClusterConfigs, "");
        format!("{}, for lack of `DescribeConfigs` on the cluster", error_name(*code))
    });
    let image = round.mirrors.node.image();
    let queues = share_groups(round).await?;
    // A share group is not listed while its coordinator is down, and must keep its settings then.
    let copied = image.configured_groups().filter(|(_, given)| is_copy(given, &origin(round)));
    let mut groups: BTreeSet<_> = copied.map(|(group, _)| group.to_owned()).collect();
    groups.extend(listed.into_iter().flatten().chain(queues.iter().cloned()));
    groups.retain(|group| round.config.groups.includes(group));
    let memory = describe(round, &groups, &queues).await?;
    Ok(Memory { kafka_read_at, hidden: memory.hidden.or(unlisted), ..memory })
}

/// Reads the settings of these groups in Kafka's protocol. `queues` are the share groups among them.
async fn describe(
    round: &mut Round<'_>,
    groups: &BTreeSet<String>,
    queues: &BTreeSet<String>,
) -> Result<Memory, Obstacle> {
    let mut memory = Memory::default();
    let mut denied = Vec::new();
    for some in Vec::from_iter(groups.iter().cloned()).chunks(DESCRIBED_MAX) {
        for (group, configs) in round.client.call_any(GroupConfigs::new(some)).await? {
            if let Err(code) = configs
                && queues.contains(&group)
            {
                if code != code::GROUP_AUTHORIZATION_FAILED {
                    return Err(format!("{} for group {}", error_name(code), quote(&group)).into());
                }
                memory.denied_queues.insert(group.clone());
            }
            let configs = configs.unwrap_or_else(|code| {
                if code == code::GROUP_AUTHORIZATION_FAILED {
                    round.client.missing_rights.add(Right::DescribeGroupConfigs, &group);
                    denied.push(quote(&group));
                }
                memory.hidden = Some(format!("{} for group {}", error_name(code), quote(&group)));
                Vec::new()
            });
            let mut given = TopicSettings::new();
            for Config { name, value, .. } in configs.into_iter().filter(|it| !it.is_default) {
                match value.map(|value| find(&name).and_then(|it| it.canonical(&value))) {
                    Some(Ok(value)) => drop(given.insert(name, value)),
                    Some(Err(_)) => drop(memory.unsupported.insert(quote(&name))),
                    None => {}
                }
            }
            memory.groups.extend((!given.is_empty()).then_some((group, given)));
        }
    }
    if !denied.is_empty() {
        let groups = some_of(denied);
        memory.hidden =
            Some(format!("the source's user lacks `DescribeConfigs` on group {groups}"));
    }
    Ok(memory)
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::queue::setting::DELIVERY_LIMIT;

    use super::*;

    fn follow(ours: &mut TopicSettings, limit: Option<&str>) -> bool {
        let theirs =
            limit.map(|it| (DELIVERY_LIMIT.to_owned(), it.to_owned())).into_iter().collect();
        let Some(changes) = change(ours, &theirs, "1 ", false) else { return false };
        ours.retain(|name, _| !changes.contains_key(name));
        ours.extend(changes.into_iter().filter_map(|(name, value)| Some((name, value?))));
        visible(ours) == theirs
    }

    #[test]
    fn settings_follow_the_source_until_they_are_changed_here() {
        let mut ours = TopicSettings::new();
        assert!(
            follow(&mut ours, Some("3")) && follow(&mut ours, Some("4")) && follow(&mut ours, None)
        );
        assert_eq!(ours, TopicSettings::new());
        assert!(follow(&mut ours, Some("3")));
        ours.insert(DELIVERY_LIMIT.to_owned(), "9".to_owned());
        assert!(!follow(&mut ours, Some("4")) && !follow(&mut ours, None));
        assert!(follow(&mut ours, Some("9")) && follow(&mut ours, Some("2")));
    }
}
