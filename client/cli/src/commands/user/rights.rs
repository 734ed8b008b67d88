//! A user's ACLs, as the command line expresses them.

use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};

/// Flags that give rights. `*` at the end of a name stands for anything.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Rights {
    /// Permission to produce to this topic; `orders*` matches a prefix; may be repeated
    #[arg(long, value_name = "TOPIC")]
    pub(crate) produce: Vec<String>,

    /// Permission to consume this topic, in the group USER and in groups prefixed `USER-`; may be
    /// repeated
    #[arg(long, value_name = "TOPIC")]
    pub(crate) consume: Vec<String>,

    /// Permission to consume in this group as well; may be repeated
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Vec<String>,

    /// Permission for every operation
    #[arg(long)]
    pub(crate) admin: bool,
}

impl Rights {
    /// All that the flags give.
    pub(crate) fn rules(&self, user: &str) -> Vec<Rule> {
        let mut rules = [self.named(user), self.own(user)].concat();
        rules.sort();
        rules.dedup();
        rules
    }

    /// What the flags name.
    pub(super) fn named(&self, user: &str) -> Vec<Rule> {
        use ResourceKind::{Cluster, Group, Topic, TransactionalId};
        let rules = |resource, names: &[String], operation| {
            let one = move |name: &String| allow(user, operation, resource, name);
            names.iter().map(one).collect::<Vec<_>>()
        };
        let mut named = rules(Topic, &self.produce, Operation::Write);
        named.extend(rules(Topic, &self.consume, Operation::Read));
        named.extend(rules(Group, &self.group, Operation::Read));
        if self.admin {
            let all =
                [(Cluster, "kafka-cluster"), (Topic, "*"), (Group, "*"), (TransactionalId, "*")];
            named.extend(all.map(|(resource, name)| allow(user, Operation::All, resource, name)));
        }
        named
    }

    /// What goes with the right to topics: the group and the transactional id of the user's name, and those that begin
    /// with it and a hyphen. So `shop` cannot get in the way of `shopping`.
    pub(crate) fn own(&self, user: &str) -> Vec<Rule> {
        let names = [user.to_owned(), format!("{user}-*")];
        let own = self.with_topics().into_iter().flat_map(|(resource, operation)| {
            names.iter().map(move |name| allow(user, operation, resource, name))
        });
        own.collect()
    }

    /// What went with it in the first version that had users: each name that begins with the user's.
    pub(super) fn former(&self, user: &str) -> Vec<Rule> {
        let prefix = format!("{user}*");
        let with_topics = self.with_topics().into_iter();
        with_topics.map(|(resource, operation)| allow(user, operation, resource, &prefix)).collect()
    }

    fn with_topics(&self) -> Vec<(ResourceKind, Operation)> {
        let writes =
            (!self.produce.is_empty()).then_some((ResourceKind::TransactionalId, Operation::Write));
        let reads = (!self.consume.is_empty()).then_some((ResourceKind::Group, Operation::Read));
        writes.into_iter().chain(reads).collect()
    }
}

/// The rule that lets a user do it. `*` at the end of the name stands for anything.
pub(super) fn allow(user: &str, operation: Operation, resource: ResourceKind, name: &str) -> Rule {
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Rule {
        resource,
        pattern: if prefix.is_some() { Pattern::Prefixed } else { Pattern::Literal },
        name: prefix.unwrap_or(name).to_owned(),
        user: user.to_owned(),
        host: "*".to_owned(),
        operation,
        permission: Permission::Allow,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_reads_a_topic_may_use_groups_of_its_own_name() {
        let consume = vec!["prices".to_owned(), "orders*".to_owned()];
        let rights = Rights { consume, ..Rights::default() };
        let rules = rights.rules("shop");
        let rules: Vec<_> =
            rules.iter().map(|rule| (rule.resource, rule.pattern, &*rule.name)).collect();
        let expected = [
            (ResourceKind::Topic, Pattern::Literal, "prices"),
            (ResourceKind::Topic, Pattern::Prefixed, "orders"),
            (ResourceKind::Group, Pattern::Literal, "shop"),
            (ResourceKind::Group, Pattern::Prefixed, "shop-"),
        ];
        assert_eq!(rules, expected);
        let all = Rights { consume: vec!["*".to_owned()], ..Rights::default() };
        assert_eq!((all.rules("a")[0].pattern, &*all.rules("a")[0].name), (Pattern::Literal, "*"));
    }
}
