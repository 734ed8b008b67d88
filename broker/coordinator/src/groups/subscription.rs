//! Resolves the subscriptions of members to existing topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition, is_internal_topic, limits::TOPIC_NAME_BYTES_MAX,
};

use super::{record::Member, request::Subscription};
use crate::{
    limits::SUBSCRIPTION_TOPICS_MAX,
    pattern::Pattern,
    topics::{Changes, Reader, Topic, Topics},
};

/// Refuses a subscription that can never be resolved. An empty one is valid: Kafka's clients may
/// match patterns themselves, and a pattern may match no topic yet.
pub(super) fn check(subscription: &Subscription) -> Result<(), Failure> {
    let refuse = |message: String| Err(Failure::new(ErrorCode::InvalidRequest, message));
    if subscription.topics.len() > SUBSCRIPTION_TOPICS_MAX {
        return refuse(format!("a subscription can name at most {SUBSCRIPTION_TOPICS_MAX} topics"));
    }
    let is_name = |name: &String| (1..=TOPIC_NAME_BYTES_MAX).contains(&name.len());
    if !subscription.topics.iter().all(is_name) {
        return refuse(format!("topic names must have 1 to {TOPIC_NAME_BYTES_MAX} bytes"));
    }
    match &subscription.regex {
        Some(regex) => Pattern::new(regex).map(drop),
        None => Ok(()),
    }
}

/// The topics that each pattern of a group matches, whether its members may read them or not. A pattern is
/// matched against all names once, and from then on only against those that change.
#[derive(Clone, Debug, Default)]
pub(super) struct Matches(BTreeMap<String, BTreeSet<TopicId>>);

impl Matches {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the changes concern a topic that a pattern matches, or has matched.
    pub(super) fn follow(&mut self, changes: &Changes, topics: &Topics) -> bool {
        let mut is_affected = false;
        for (pattern, matched) in self.0.iter_mut().filter(|_| !changes.ids.is_empty()) {
            let changed = changes.ids.iter().filter_map(|id| topics.get(*id));
            let now = matching(pattern, changed);
            is_affected |=
                changes.ids.iter().filter(|id| matched.remove(id)).count() + now.len() > 0;
            matched.extend(now);
        }
        is_affected
    }

    /// Takes the patterns that the members have now.
    fn adopt(&mut self, members: &BTreeMap<String, Member>, topics: &Topics) {
        let mut known = std::mem::take(&mut self.0);
        for pattern in members.values().filter_map(|member| member.regex.as_ref()) {
            if !self.0.contains_key(pattern) {
                let matched = known.remove(pattern);
                let matched = matched.unwrap_or_else(|| matching(pattern, topics.iter()));
                self.0.insert(pattern.clone(), matched);
            }
        }
    }
}

/// Whether the changes concern a topic that a member names, or what a member with a pattern may read.
pub(super) fn is_affected(members: &BTreeMap<String, Member>, changes: &Changes) -> bool {
    members.values().any(|member| {
        !member.topics.is_disjoint(&changes.names)
            || member.regex.is_some() && changes.readers.contains(member.user.as_ref())
    })
}

/// Those of the partitions to which the member is subscribed.
pub(super) fn subscribed_among(
    partitions: &BTreeSet<TopicPartition>,
    member: &Member,
    topics: &Topics,
) -> BTreeSet<TopicPartition> {
    let ids: BTreeSet<_> = partitions.iter().map(|it| it.topic_id).collect();
    let candidates = ids.into_iter().filter_map(|id| topics.get(id));
    let readable = candidates.filter(|topic| topics.may_read(member.reader(), &topic.name));
    let mut kept = member.regex.as_ref().map_or_default(|it| matching(it, readable));
    kept.extend(member.topics.iter().filter_map(|name| Some(topics.by_name(name)?.id)));
    partitions.iter().filter(|it| kept.contains(&it.topic_id)).copied().collect()
}

/// The topics of each member, by its id. Members with the same subscription share them.
pub(super) type Resolved<'a> = BTreeMap<&'a str, Rc<BTreeSet<TopicId>>>;

/// Resolves all subscriptions. A pattern matches what the member may read: another topic would have no reader, and
/// the member would learn its name.
pub(super) fn resolve<'a>(
    members: &'a BTreeMap<String, Member>,
    topics: &Topics,
    matches: &mut Matches,
) -> Resolved<'a> {
    matches.adopt(members, topics);
    // Members are many and mostly alike, so the rules are asked once for each reader of a pattern.
    let mut readable: BTreeMap<(&str, Reader<'_>), BTreeSet<TopicId>> = BTreeMap::new();
    for member in members.values() {
        let Some(pattern) = member.regex.as_deref() else { continue };
        let reader = member.reader();
        readable.entry((pattern, reader)).or_insert_with(|| {
            let matched = matches.0[pattern].iter().filter_map(|id| topics.get(*id));
            let readable = matched.filter(|topic| topics.may_read(reader, &topic.name));
            readable.map(|topic| topic.id).collect()
        });
    }
    let mut known = BTreeMap::new();
    let mut of_member = |member: &'a Member| {
        let pattern = member.regex.as_deref().map(|pattern| (pattern, member.reader()));
        let resolved = known.entry((&member.topics, pattern)).or_insert_with(|| {
            let named = member.topics.iter().filter_map(|name| topics.by_name(name));
            let matched = pattern.iter().flat_map(|pattern| &readable[pattern]);
            Rc::new(named.map(|topic| topic.id).chain(matched.copied()).collect())
        });
        Rc::clone(resolved)
    };
    members.iter().map(|(id, member)| (id.as_str(), of_member(member))).collect()
}

fn matching<'t>(pattern: &str, topics: impl Iterator<Item = &'t Topic>) -> BTreeSet<TopicId> {
    // The pattern compiled when the member joined. A later build may refuse it; then it matches no
    // topic.
    let Ok(regex) = Pattern::new(pattern) else { return BTreeSet::new() };
    let matched =
        topics.filter(|topic| !is_internal_topic(&topic.name) && regex.matches(&topic.name));
    matched.map(|topic| topic.id).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::topics::Readers;

    fn subscription(pattern: &str) -> Subscription {
        Subscription { topics: BTreeSet::new(), regex: Some(pattern.to_owned()) }
    }

    #[test]
    fn invalid_expressions_are_refused_and_the_message_says_why() {
        for pattern in ["(", "a)(b", "[z-a]", "*", "", "(?:a{1000}){1000}", &"a".repeat(2000)] {
            let failure = check(&subscription(pattern)).expect_err(pattern);
            assert_eq!(failure.code, ErrorCode::InvalidRegex, "{pattern}");
        }
        let failure = check(&subscription("orders-(")).expect_err("unclosed");
        assert!(failure.message.contains("orders-("), "{failure}");
    }

    #[test]
    fn an_expression_matches_whole_names_and_no_internal_topic() {
        let names = ["orders", "orders-eu", "my-orders", "__groups", "x"];
        let topics: Topics = (1..).zip(names).map(|(id, name)| topic(id, name)).collect();
        let found = |pattern| {
            let ids = matching(pattern, topics.iter()).into_iter();
            ids.map(|id| &topics.get(id).unwrap().name[..]).collect::<Vec<_>>()
        };
        assert_eq!(found("orders"), ["orders"]);
        assert_eq!(found("orders.*"), ["orders", "orders-eu"]);
        assert_eq!(found("orders|x"), ["orders", "x"]);
        assert_eq!(found(".*").len(), 4);
    }

    /// The user `shop` may read topics that begin with `orders`, and no other one. Others may read nothing.
    #[derive(Debug)]
    struct OrdersOnly;

    impl Readers for OrdersOnly {
        fn may_read(&self, reader: Reader<'_>, topic: &str) -> bool {
            reader.user == Some("shop") && topic.starts_with("orders")
        }

        fn version(&self) -> usize {
            1
        }
    }

    #[test]
    fn an_expression_matches_what_its_member_may_read() {
        let topics: Topics =
            (1..).zip(["orders", "invoices"]).map(|(id, name)| topic(id, name)).collect();
        let member = |user: Option<&str>| Member {
            user: user.map(str::to_owned),
            ..member(&[], Some(".*"))
        };
        let users = [None, Some("shop"), Some("audit")];
        let members = users.map(|user| (user.unwrap_or("-").to_owned(), member(user))).into();
        let matched = |topics: &Topics| {
            let resolved = resolve(&members, topics, &mut Matches::default());
            resolved.into_values().map(|ids| ids.len()).collect::<Vec<_>>()
        };
        assert_eq!(matched(&topics), [2, 2, 2]);
        let ruled = topics.clone().with_readers(Some(Arc::new(OrdersOnly)));
        assert_eq!(matched(&ruled), [0, 0, 1]);
        assert_ne!(ruled, topics, "other rules are a change");
    }

    /// Every pair of some sets of topics is a change.
    #[test]
    fn a_group_is_affected_exactly_if_its_topics_or_their_partitions_change() {
        let grown = Topic { partitions: 2, ..topic(1, "a1") };
        let choices = [topic(1, "a1"), topic(2, "b"), topic(3, "a2"), topic(4, "c")];
        let subset =
            |bits: u8| (0..4).filter(move |at| bits >> at & 1 == 1).map(|at| choices[at].clone());
        let mut worlds: Vec<Topics> = (0..16).map(|bits| subset(bits).collect()).collect();
        worlds.push([grown, topic(2, "b")].into_iter().collect());
        worlds.push([topic(1, "a1"), topic(9, "b")].into_iter().collect());
        for member in [member(&["b"], None), member(&[], Some("a.")), member(&["c"], Some("a1"))] {
            let members = BTreeMap::from([("m".to_owned(), member)]);
            let seen = |topics: &Topics, matches: &mut Matches| -> Vec<_> {
                let resolved = resolve(&members, topics, matches);
                resolved["m"].iter().map(|id| topics.get(*id).cloned()).collect()
            };
            for (before, after) in worlds.iter().flat_map(|a| worlds.iter().map(move |b| (a, b))) {
                let changes = after.changes_since(before);
                let mut matches = Matches::default();
                let (old, new) = (seen(before, &mut matches), seen(after, &mut Matches::default()));
                let is_noticed = matches.follow(&changes, after) || is_affected(&members, &changes);
                assert_eq!(is_noticed, old != new, "{changes:?}");
                assert_eq!(seen(after, &mut matches), new, "{changes:?}");
                let all = after.iter().flat_map(Topic::iter_partitions).collect();
                let own = new.iter().flatten().flat_map(Topic::iter_partitions).collect();
                assert_eq!(subscribed_among(&all, &members["m"], after), own);
                assert_eq!(
                    changes.has_deletions,
                    before.iter().any(|it| after.get(it.id).is_none())
                );
            }
            let ruled = worlds[15].clone().with_readers(Some(Arc::new(OrdersOnly)));
            let changes = ruled.changes_since(&worlds[15]);
            assert_eq!(is_affected(&members, &changes), members["m"].regex.is_some());
        }
    }

    fn member(topics: &[&str], regex: Option<&str>) -> Member {
        Member {
            instance: None,
            rack: None,
            client_id: String::new(),
            host: String::new(),
            topics: topics.iter().map(ToString::to_string).collect(),
            regex: regex.map(str::to_owned),
            rebalance_timeout_ms: 1,
            assignor: None,
            classic: None,
            user: None,
        }
    }

    fn topic(id: u8, name: &str) -> Topic {
        Topic { id: TopicId([id; 16]), name: name.to_owned(), partitions: 1, racks: Vec::new() }
    }
}
