//! Resolves the subscriptions of members to existing topics.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    ErrorCode, Failure, TopicId, is_internal_topic, limits::TOPIC_NAME_BYTES_MAX,
};

use super::{record::Member, request::Subscription};
use crate::{
    limits::SUBSCRIPTION_TOPICS_MAX,
    pattern::Pattern,
    topics::{Reader, Topic, Topics},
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

/// The topics of each member, by its id. A pattern matches what the member may read: another topic would have no reader, and
/// the member would learn its name.
pub(super) fn resolve<'a>(
    members: &'a BTreeMap<String, Member>,
    topics: &Topics,
) -> BTreeMap<&'a str, BTreeSet<TopicId>> {
    // Members are many and mostly alike: each pattern is matched once, and rules are asked once for each reader of it.
    let mut matched: BTreeMap<&str, Vec<&Topic>> = BTreeMap::new();
    let mut readable: BTreeMap<(&str, Reader<'_>), BTreeSet<TopicId>> = BTreeMap::new();
    for member in members.values() {
        let Some(pattern) = member.regex.as_deref() else { continue };
        let matched = matched.entry(pattern).or_insert_with(|| matching(pattern, topics));
        let reader = member.reader();
        readable.entry((pattern, reader)).or_insert_with(|| {
            let readable = matched.iter().filter(|topic| topics.may_read(reader, &topic.name));
            readable.map(|topic| topic.id).collect()
        });
    }
    let of_member = |member: &'a Member| {
        let named = member.topics.iter().filter_map(|name| topics.by_name(name));
        let named = named.map(|topic| topic.id);
        let matched = member.regex.as_deref().map(|pattern| &readable[&(pattern, member.reader())]);
        named.chain(matched.into_iter().flatten().copied()).collect()
    };
    members.iter().map(|(id, member)| (id.as_str(), of_member(member))).collect()
}

fn matching<'t>(pattern: &str, topics: &'t Topics) -> Vec<&'t Topic> {
    // The pattern compiled when the member joined. A later build may refuse it; then it matches no
    // topic.
    let Ok(regex) = Pattern::new(pattern) else { return Vec::new() };
    let matched =
        topics.iter().filter(|topic| !is_internal_topic(&topic.name) && regex.matches(&topic.name));
    matched.collect()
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
            matching(pattern, &topics).iter().map(|topic| &topic.name[..]).collect::<Vec<_>>()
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
            instance: None,
            rack: None,
            client_id: String::new(),
            host: String::new(),
            topics: BTreeSet::new(),
            regex: Some(".*".to_owned()),
            rebalance_timeout_ms: 1,
            assignor: None,
            classic: None,
            user: user.map(str::to_owned),
        };
        let users = [None, Some("shop"), Some("audit")];
        let members = users.map(|user| (user.unwrap_or("-").to_owned(), member(user))).into();
        let matched = |topics: &Topics| {
            resolve(&members, topics).into_values().map(|ids| ids.len()).collect::<Vec<_>>()
        };
        assert_eq!(matched(&topics), [2, 2, 2]);
        let ruled = topics.clone().with_readers(Some(Arc::new(OrdersOnly)));
        assert_eq!(matched(&ruled), [0, 0, 1]);
        assert_ne!(ruled, topics, "other rules are a change");
    }

    fn topic(id: u8, name: &str) -> Topic {
        Topic { id: TopicId([id; 16]), name: name.to_owned(), partitions: 1, racks: Vec::new() }
    }
}
