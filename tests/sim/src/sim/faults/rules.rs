//! ACL changes concurrent with leader changes.

use tidemark_controller::{AccessChange, Command, access::ANY};
use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};

use super::{Event, FaultClass, FaultStep, MS, Verdict, World};
use crate::sim::{
    client::user_name,
    shape::{GROUPS, TRANSACTIONS},
};

impl World {
    /// Denies a producer or a consumer access to a topic, or removes such a denial. At about the
    /// same time, the leader of one of the topic's partitions may be killed.
    pub(super) fn change_rules(&mut self) -> Verdict {
        self.injected(FaultClass::Rules, 0);
        let denials = self.denials();
        let (name, change) = if !denials.is_empty() && self.core.chance(400) {
            let rule = self.core.random.pick(&denials).clone();
            (rule.name.clone(), AccessChange::RemoveRule(rule))
        } else {
            let rule = self.draw_denial();
            (rule.name.clone(), AccessChange::AddRule(rule))
        };
        let changes = basic_rights().chain([AccessChange::Enforce(true), change]);
        self.submit(Command::ChangeAccess { changes: changes.collect() });

        let Some(topic) = self.model.metadata.image.topic(&name) else { return Ok(()) };
        let leader = self.core.random.pick(&topic.partitions).leader;
        if let Some(node) = leader.filter(|_| self.core.chance(500)) {
            let crash_us = self.core.draw(0, 50 * MS);
            self.core.after(crash_us, Event::FaultStep(FaultStep::Crash { node }));
        }
        Ok(())
    }

    /// Removes all denials once the faults have ended, including those that a delayed command adds
    /// later.
    pub(in crate::sim) fn remove_denials(&mut self) {
        let changes: Vec<_> = self.denials().into_iter().map(AccessChange::RemoveRule).collect();
        if !self.are_faults_on && self.admin.is_idle() && !changes.is_empty() {
            self.submit(Command::ChangeAccess { changes });
        }
    }

    fn denials(&self) -> Vec<Rule> {
        let rules = self.model.metadata.image.access().rules.iter();
        rules.filter(|rule| rule.permission == Permission::Deny).collect()
    }

    fn draw_denial(&mut self) -> Rule {
        let writers = self.producers.iter().filter(|(_, producer)| !producer.is_keeper);
        let writers = writers.map(|(id, _)| (*id, Operation::Write));
        let readers = self.consumers.keys().map(|id| (*id, Operation::Read));
        let (client, operation) =
            *self.core.random.pick(&writers.chain(readers).collect::<Vec<_>>());
        let topic = &self.core.random.pick(&self.shape.topics).name;
        rule((ResourceKind::Topic, topic), &user_name(client), operation, Permission::Deny)
    }
}

/// The ACLs that allow every client everything that is not explicitly denied.
fn basic_rights() -> impl Iterator<Item = AccessChange> {
    let kinds = [ResourceKind::Topic, ResourceKind::Group, ResourceKind::TransactionalId];
    let all = kinds.map(|kind| ((kind, ANY), Operation::All));
    // These clients find their coordinators in the metadata, and `*` covers no internal topic.
    let internal =
        [GROUPS, TRANSACTIONS].map(|name| ((ResourceKind::Topic, name), Operation::Describe));
    let allow = |(resource, operation)| rule(resource, ANY, operation, Permission::Allow);
    all.into_iter().chain(internal).map(allow).map(AccessChange::AddRule)
}

fn rule(
    (resource, name): (ResourceKind, &str),
    user: &str,
    operation: Operation,
    permission: Permission,
) -> Rule {
    let (name, user, host) = (name.to_owned(), user.to_owned(), ANY.to_owned());
    Rule { resource, pattern: Pattern::Literal, name, user, host, operation, permission }
}
