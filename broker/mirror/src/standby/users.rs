//! Copies the SCRAM credentials of a Tidemark source's users.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{ChangeMirror, Image, access::CHANGES_MAX, names::quote};
use tidemark_mirror_core::{
    kafka::{ListUsers, ReadState, Refusable},
    verdict::Kind,
};
use tidemark_node::inventory::State;
use tidemark_protocol::messages::{Mechanism, StateRequest, StateResponse, Verifier};

use super::{Definition, Mode, Obstacle, Round, offers_users, unexpected};
use crate::{inventory, some_of, source::Source};

#[derive(Debug, Default)]
pub(super) struct Memory {
    revision: Option<u64>,
    users: BTreeMap<String, Vec<Verifier>>,
}

pub(super) async fn copy(round: &mut Round<'_>, memory: &mut Memory) -> Result<(), Obstacle> {
    if !inventory::is_copied(State::Users, round.config) {
        report_uncompared(round, "the mirror does not copy access");
        return Ok(());
    }
    match memory.read(round).await {
        Err(Obstacle::Unavailable(why)) => {
            report_uncompared(round, &why);
            return report_missing(round, &why).await;
        }
        outcome => outcome?,
    }
    let image = round.mirrors.node.image();
    let copier = (round.name, image.is_partly_promoted(round.name));
    let gone = image.copied_users(round.name).filter(|user| !memory.users.contains_key(*user));
    let gone = gone.map(|user| (user, &[][..]));
    let (mut changes, mut kept) = (Vec::new(), BTreeSet::new());
    for (user, wanted) in memory.users.iter().map(|(user, it)| (&**user, &it[..])).chain(gone) {
        let is_equal = image.access().users.get(user).map_or(&[][..], |it| &it.verifiers) == wanted;
        if is_equal && !image.may_adopt_user(copier, user) {
            continue;
        }
        if is_equal || image.may_copy_user(copier, user) {
            changes.push((user.to_owned(), wanted.to_vec()));
        } else {
            kept.insert(quote(user));
        }
    }
    report_own(round, &image, |user| memory.users.contains_key(user));
    if !kept.is_empty() {
        round.findings.push(Kind::LocalAccess.of_mirror(format!(
            "these users differ from the source's, and stay as they are, because they were created or \
             changed here or a topic is promoted; delete one here to get the source's: {}",
            some_of(kept)
        )));
    }
    if round.mode.stores() && !changes.is_empty() {
        round.confirm(memory).await?;
        for some in changes.chunks(CHANGES_MAX / Mechanism::ALL.len()) {
            let change =
                ChangeMirror::Users { mirror: round.name.to_owned(), users: some.to_vec() };
            round.mirrors.submit(change).await?;
        }
    }
    Ok(())
}

impl Definition for Memory {
    const STATE: State = State::Users;

    async fn read(&mut self, round: &mut Round<'_>) -> Result<(), Obstacle> {
        let (node, unavailable) =
            (&round.mirrors.node, |why: &str| Obstacle::Unavailable(why.to_owned()));
        if !Source::read(node, &round.config.source).await?.is_verified_tls() {
            return Err(unavailable(
                "they need a Tidemark source, and TLS with a verified certificate",
            ));
        }
        match round.ask(StateRequest::Users { known: round.known(self.revision) }).await? {
            Some(StateResponse::Users { revision, users }) => {
                *self = Self { revision: Some(revision), users: users.into_iter().collect() };
                Ok(())
            }
            Some(StateResponse::Unchanged) => Ok(()),
            Some(_) => Err(unexpected()),
            None => Err(unavailable("Kafka and earlier releases of Tidemark do not give them out")),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        self.users == other.users
    }
}

/// Names the users that were not copied and that the source lacks.
fn report_own(round: &mut Round<'_>, image: &Image, is_at_source: impl Fn(&str) -> bool) {
    let copied: BTreeSet<_> = image.copied_users(round.name).collect();
    let own = image.access().users.keys().map(|user| &**user);
    let own: Vec<_> =
        own.filter(|it| !is_at_source(it) && !copied.contains(it)).map(quote).collect();
    if !own.is_empty() {
        round.findings.push(Kind::LocalAccess.of_mirror(format!(
            "the source lacks these users, which stay; delete those that it has deleted: {}",
            some_of(own)
        )));
    }
}

/// Names the users whose passwords the source may have changed. Only an adoption reports that, because
/// in a migration all passwords are set here.
fn report_uncompared(round: &mut Round<'_>, why: &str) {
    let image = round.mirrors.node.image();
    let users: Vec<_> = image.access().users.keys().map(|user| quote(user)).collect();
    if round.is_adopted && !users.is_empty() {
        round.findings.push(Kind::LocalAccess.of_mirror(format!(
            "these users stay, and their passwords cannot be compared with the source's ({why}): {}",
            some_of(users)
        )));
    }
}

/// Names the source's users that are missing here. The supervisor only warns if copies may be outdated,
/// because `check` and `promote` say the rest.
async fn report_missing(round: &mut Round<'_>, why: &str) -> Result<(), Obstacle> {
    let image = round.mirrors.node.image();
    if image.copied_users(round.name).next().is_some() {
        return Err(Obstacle::Unavailable(why.to_owned()));
    }
    if round.mode == Mode::Follow {
        return Ok(());
    }
    let listed = round.client.call_optional(Refusable::new(ListUsers)).await?;
    let Some(Ok(mut users)) = listed else { return Err(Obstacle::Unavailable(why.to_owned())) };
    // Kafka lists only those with SCRAM, so users that were created for a migration would be named too.
    if round.client.version(&ReadState::new(StateRequest::Promotions)).await?.is_ok() {
        let listed: BTreeSet<_> = users.iter().map(String::as_str).collect();
        report_own(round, &image, |user| listed.contains(user));
    }
    users.retain(|user| !image.access().users.contains_key(user));
    // A source that cannot offer any has them named together with the principals of its ACLs.
    if users.is_empty() || !offers_users(round.client).await? {
        return Ok(());
    }
    let users = some_of(users.iter().map(|user| quote(user)));
    Err(Obstacle::Unavailable(format!("{why}; create them with `tidemark user create`: {users}")))
}
