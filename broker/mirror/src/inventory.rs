//! Which kinds of state a mirror copies, and which of the others its source has.

use std::collections::BTreeSet;

use tidemark_controller::{Image, names::quote};
use tidemark_mirror_core::{
    kafka::{Call, DescribeAcls, DescribeQuotas, ListUsers},
    verdict::{Finding, Kind},
};
use tidemark_node::inventory::State;
use tidemark_protocol::messages::MirrorConfig;

use crate::{client::Client, some_of};

const TRANSACTION_TOPICS: [&str; 2] = ["__transactions", "__transaction_state"];

/// Whether a mirror with this configuration copies a kind of state. Where the source does not offer one,
/// [`crate::standby`] says so.
pub(super) fn is_copied(state: State, config: &MirrorConfig) -> bool {
    match state {
        State::Records
        | State::LogStarts
        | State::TopicDefaults
        | State::TopicSettings
        | State::GroupOffsets
        | State::Schemas
        | State::GroupSettings
        | State::QueueProgress => true,
        State::Acls | State::Quotas | State::Users => config.copies_access,
        State::ProducerIds => false,
    }
}

pub(super) fn label(state: State) -> &'static str {
    match state {
        State::Schemas => "schemas",
        State::ProducerIds => "transactional ids",
        State::TopicDefaults => "topic defaults",
        State::TopicSettings => "topic settings",
        State::LogStarts => "log starts",
        State::Records => "records",
        State::GroupSettings => "group settings",
        State::GroupOffsets => "group offsets",
        State::QueueProgress => "queue progress",
        State::Quotas => "quotas",
        State::Users => "users",
        State::Acls => "ACLs",
    }
}

fn not_copied(config: &MirrorConfig) -> impl Iterator<Item = State> {
    State::ALL.iter().copied().filter(|state| !is_copied(*state, config))
}

/// What is known of the state that is not copied, if the source cannot be asked.
pub(super) fn uninspected(config: &MirrorConfig) -> Option<Finding> {
    not_inspected(not_copied(config))
}

fn not_inspected(states: impl IntoIterator<Item = State>) -> Option<Finding> {
    let kinds = states.into_iter().map(label).collect::<Vec<_>>().join(", ");
    (!kinds.is_empty()).then(|| {
        Kind::Information.of_mirror(format!(
            "the source was not inspected for these, which the mirror does not copy: {kinds}"
        ))
    })
}

/// The kinds of state that the source has and the mirror does not copy. The client must have the source's
/// metadata.
pub(super) async fn left_behind(
    client: &mut Client,
    image: &Image,
    config: &MirrorConfig,
) -> Vec<Finding> {
    let (mut findings, mut unknown) = (Vec::new(), Vec::new());
    for state in not_copied(config) {
        match Box::pin(inspect(state, client, image)).await {
            Ok(warning) => findings.extend(warning.map(|it| Kind::Caveat.of_mirror(it))),
            Err(_refused) => unknown.push(state),
        }
    }
    findings.extend(not_inspected(unknown));
    findings
}

/// The warning about a kind that is not copied. `None`: the source has nothing of it.
async fn inspect(
    state: State,
    client: &mut Client,
    image: &Image,
) -> Result<Option<String>, String> {
    Ok(match state {
        State::Records
        | State::LogStarts
        | State::TopicDefaults
        | State::TopicSettings
        | State::GroupOffsets
        | State::Schemas
        | State::GroupSettings
        | State::QueueProgress => None,
        State::ProducerIds => {
            let has = |topic: &str| client.cluster.topics.contains_key(topic);
            TRANSACTION_TOPICS.into_iter().any(has).then(|| {
                "transactional ids are not copied; restart transactional producers when they move here"
                    .to_owned()
            })
        }
        State::Users => {
            let mut users = names(client, ListUsers).await?;
            users.retain(|user| !image.access().users.contains_key(user));
            quoted(users).map(|users| {
                format!("users are not copied without --access and a Tidemark source; create them with `tidemark user create`: {users}")
            })
        }
        State::Quotas | State::Acls => {
            let acls = client.call_any(DescribeAcls).await?.len();
            let quotas = client.call_optional(DescribeQuotas).await?.map_or(0, |it| it.len());
            (acls + quotas > 0)
                .then(|| format!("{acls} ACLs and {quotas} quotas are copied only with --access"))
        }
    })
}

/// Fails if the source is too old for the request, as it does if the source refuses.
async fn names(
    client: &mut Client,
    call: impl Call<Response = Vec<String>>,
) -> Result<BTreeSet<String>, String> {
    Ok(client.call_any(call).await?.into_iter().collect())
}

fn quoted(names: BTreeSet<String>) -> Option<String> {
    (!names.is_empty()).then(|| some_of(names.into_iter().map(|name| quote(&name))))
}

#[cfg(test)]
mod tests {
    use tidemark_mirror_core::verdict::Invocation;

    use super::*;

    #[test]
    fn a_forced_promotion_names_every_kind_that_is_not_copied() {
        let mut config = MirrorConfig::default();
        let uninspected = |config: &MirrorConfig| {
            Invocation::STATUS.judge(uninspected(config).as_slice()).notes.concat()
        };
        assert!(uninspected(&config).ends_with("transactional ids, quotas, users, ACLs"));
        config.copies_access = true;
        let kinds = ": transactional ids";
        assert!(uninspected(&config).ends_with(kinds));
    }
}
