//! Authorizes the copies of records in dead letters.
//!
//! Brokers copy on behalf of the users who configured the group, so a change of its settings records
//! its principal beside them, under names that clients can neither set nor see. The ACLs are evaluated
//! for each batch of letters, because the group's topics, the users and their ACLs all change later.

use std::{collections::BTreeMap, net::SocketAddr};

use tidemark_controller::{Access, Image};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{Operation, ResourceKind, TopicSettings},
    queue::setting::{DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC},
};
use tidemark_queue::Settings;
use tidemark_security::access::{Caller, Identity, Resource};

/// Who set the dead-letter topic: `TOPIC ADDRESS PRINCIPAL`. An older broker changes the topic without
/// updating this, which the topic's name reveals.
const SET_BY: &str = "letters.set.by";
/// Followed by a principal who turned copies on, or who can read them and changed another setting. The
/// settings decide which records fail. The value is its address.
const CHANGED_BY: &str = "letters.changed.by.";

type Changes = BTreeMap<String, Option<String>>;

/// Adds the caller to its changes of a group's settings. Returns whether its rights now limit the copies.
pub fn record(
    access: &Access,
    caller: &Caller,
    before: &TopicSettings,
    changes: &mut Changes,
) -> bool {
    let after = |name: &str| match changes.get(name) {
        Some(changed) => changed.clone(),
        None => before.get(name).cloned(),
    };
    let topic = after(DEAD_LETTER_TOPIC).filter(|name| !name.is_empty());
    let copies = after(DEAD_LETTER_COPIES).is_some_and(|value| value == "true");
    let names_topic = changes.contains_key(DEAD_LETTER_TOPIC);
    let names_copies = changes.contains_key(DEAD_LETTER_COPIES);
    let (address, principal) = (caller.peer_ip.to_canonical(), principal(&caller.identity));
    // Without ACLs, an anonymous client could be anybody.
    let is_known = access.enforced || caller.identity != Identity::Anonymous;
    if names_copies && (names_topic || !copies) {
        let changers = before.keys().filter(|name| name.starts_with(CHANGED_BY));
        changes.extend(changers.map(|name| (name.clone(), None)));
    }
    if names_topic {
        let set_by = topic.filter(|_| is_known).map(|it| format!("{it} {address} {principal}"));
        let is_limit = copies && set_by.is_some();
        changes.insert(SET_BY.to_owned(), set_by);
        return is_limit;
    }
    let reads_letters = topic.is_some_and(|topic| may_read(access, caller, &topic));
    let is_changer = copies && is_known && (names_copies || reads_letters);
    if is_changer && principal != ADMINISTRATOR {
        changes.insert(format!("{CHANGED_BY}{principal}"), Some(address.to_string()));
    }
    is_changer && reads_letters
}

/// Refuses to copy records of `source` into the group's dead letters, unless the ACLs allow it now.
pub(super) fn check(image: &Image, group: &str, source: &str) -> Result<(), Failure> {
    let Some(given) = image.group_settings(group) else { return Ok(()) };
    let Some(why) = objection(image.access(), given, source) else { return Ok(()) };
    let message = format!(
        "{why}; a user who may read the group's topics must set the dead-letter topic again, with \
         `tidemark group alter --dead-letters`"
    );
    Err(Failure::new(ErrorCode::TopicNotAuthorized, message))
}

fn objection(access: &Access, given: &TopicSettings, source: &str) -> Option<String> {
    let letters = Settings::of(given).dead_letter_topic.filter(|_| access.enforced)?;
    for (name, address) in given {
        let changer = name.strip_prefix(CHANGED_BY).and_then(|it| caller(access, address, it));
        if let Some(changer) = changer
            && may_read(access, &changer, &letters)
            && !may_read(access, &changer, source)
        {
            let who = changer.identity;
            return Some(format!(
                "{who} changed the group's settings, and may not read {source:?}"
            ));
        }
    }
    let set_by = given.get(SET_BY).and_then(|it| it.strip_prefix(&format!("{letters} ")));
    let Some((address, principal)) = set_by.and_then(|it| it.split_once(' ')) else {
        return (!access.readers_also_read(&letters, source)).then(|| {
            format!(
                "it is not known who set the dead-letter topic {letters:?}, and not all of its \
                 readers may read {source:?}"
            )
        });
    };
    match caller(access, address, principal) {
        Some(setter) if may_read(access, &setter, source) => None,
        Some(Caller { identity, .. }) => {
            Some(format!("{identity} set the dead-letter topic, and may not read {source:?}"))
        }
        None => Some(format!("the dead-letter topic was set by {principal:?}, who was deleted")),
    }
}

fn may_read(access: &Access, caller: &Caller, topic: &str) -> bool {
    caller.may(access, Operation::Read, Resource::new(ResourceKind::Topic, topic))
}

const ADMINISTRATOR: &str = "administrator";
const ANONYMOUS: &str = "anonymous";

fn principal(identity: &Identity) -> String {
    match identity {
        Identity::Anonymous => ANONYMOUS.to_owned(),
        Identity::User(name, _) => format!("user:{name}"),
        Identity::External(name) => format!("external:{name}"),
        Identity::Administrator | Identity::Node(_) => ADMINISTRATOR.to_owned(),
    }
}

/// The inverse of [`principal`]. `None`: the user was deleted.
fn caller(access: &Access, address: &str, principal: &str) -> Option<Caller> {
    let identity = match principal.split_once(':') {
        Some(("user", name)) if access.users.contains_key(name) => Identity::of_name(name, access),
        Some(("external", name)) => Identity::External(name.into()),
        None if principal == ADMINISTRATOR => Identity::Administrator,
        None if principal == ANONYMOUS => Identity::Anonymous,
        _ => return None,
    };
    let peer_ip = address.parse().ok()?;
    Some(Caller { local_address: SocketAddr::new(peer_ip, 0), peer_ip, identity })
}

#[cfg(test)]
mod tests {
    use tidemark_controller::access::User;
    use tidemark_protocol::{
        messages::{Mechanism, Pattern, Permission, Rule, Verifier},
        queue::setting::DELIVERY_LIMIT,
    };

    use super::*;

    const LETTERS: [(&str, &str); 2] = [(DEAD_LETTER_TOPIC, "dead"), (DEAD_LETTER_COPIES, "true")];

    /// The users `ann` and `bob`, and who may read which topic.
    fn access(reads: &[(&str, &str)]) -> Access {
        let verifier = Verifier::of_password(Mechanism::ScramSha256, "secret", vec![7; 16], 1);
        let user = |name: &str| (name.to_owned(), User { verifiers: vec![verifier.clone()] });
        let rules = reads.iter().map(|(user, topic)| Rule {
            resource: ResourceKind::Topic,
            pattern: Pattern::Literal,
            name: (*topic).to_owned(),
            user: (*user).to_owned(),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        });
        let (users, rules) = (["ann", "bob"].map(user).into(), rules.collect::<Vec<_>>().into());
        Access { enforced: true, users, rules, ..Access::default() }
    }

    fn alter(access: &Access, given: &mut TopicSettings, who: &str, set: &[(&str, &str)]) {
        let set = set.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned())));
        let mut changes = set.collect();
        record(access, &caller(access, "::1", who).unwrap(), given, &mut changes);
        for (name, value) in changes {
            match value {
                Some(value) => given.insert(name, value),
                None => given.remove(&name),
            };
        }
    }

    #[test]
    fn copies_follow_the_current_rights_of_who_set_the_topic() {
        let (mut rules, mut given) = (access(&[("*", "jobs")]), TopicSettings::new());
        alter(&rules, &mut given, "user:ann", &LETTERS);
        assert_eq!(objection(&rules, &given, "jobs"), None);
        assert!(objection(&rules, &given, "joined-later").unwrap().contains("\"ann\" set"));
        assert!(objection(&access(&[]), &given, "jobs").is_some());
        rules.users.remove("ann");
        assert!(objection(&rules, &given, "jobs").unwrap().contains("deleted"));
        rules.enforced = false;
        assert_eq!(objection(&rules, &given, "jobs"), None);
    }

    #[test]
    fn another_change_by_an_administrator_lends_no_rights() {
        let (rules, mut given) = (access(&[("ann", "dead")]), TopicSettings::new());
        alter(&rules, &mut given, "user:ann", &LETTERS[..1]);
        alter(&rules, &mut given, ADMINISTRATOR, &[LETTERS[1], (DELIVERY_LIMIT, "3")]);
        assert!(objection(&rules, &given, "jobs").is_some());
        alter(&rules, &mut given, ADMINISTRATOR, &LETTERS);
        assert_eq!(objection(&rules, &given, "jobs"), None);
    }

    #[test]
    fn a_reader_of_the_letters_cannot_turn_copies_on_or_provoke_failures() {
        let rules = access(&[("ann", "dead")]);
        for change in [LETTERS[1], (DELIVERY_LIMIT, "1")] {
            let mut given = TopicSettings::new();
            alter(&rules, &mut given, ADMINISTRATOR, &LETTERS);
            alter(&rules, &mut given, "user:bob", &[change]);
            assert_eq!(objection(&rules, &given, "jobs"), None);
            alter(&rules, &mut given, "user:ann", &[change]);
            assert!(objection(&rules, &given, "jobs").unwrap().contains("\"ann\" changed"));
            alter(&rules, &mut given, ADMINISTRATOR, &LETTERS);
            assert_eq!(objection(&rules, &given, "jobs"), None);
        }
    }

    #[test]
    fn a_topic_that_an_older_broker_set_needs_readers_who_may_read_the_source() {
        let rules = access(&[("ann", "dead"), ("ann", "jobs")]);
        let mut given = TopicSettings::new();
        alter(&rules, &mut given, ADMINISTRATOR, &[(DEAD_LETTER_TOPIC, "dead2"), LETTERS[1]]);
        given.insert(DEAD_LETTER_TOPIC.to_owned(), "dead".to_owned());
        assert_eq!(objection(&rules, &given, "jobs"), None);
        assert!(objection(&rules, &given, "salaries").unwrap().contains("not known who"));
    }
}
