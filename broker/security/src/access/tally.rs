//! Keeps a summary of the ACLs up to date, at the cost of those that have changed.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_controller::Access;
use tidemark_protocol::messages::Rule;

/// Counts the rules by what they imply.
#[derive(Debug)]
pub struct Tally<K> {
    counted: Arc<Access>,
    counts: BTreeMap<K, usize>,
}

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Self { counted: Arc::default(), counts: BTreeMap::new() }
    }
}

impl<K: Ord> Tally<K> {
    /// How many rules of `access` have each key. `keys_of` must be the same function in every call.
    pub fn of<I: IntoIterator<Item = K>>(
        &mut self,
        access: &Arc<Access>,
        keys_of: fn(Rule) -> I,
    ) -> &BTreeMap<K, usize> {
        if !Arc::ptr_eq(&self.counted, access) {
            for key in access.rules.difference(&self.counted.rules).flat_map(keys_of) {
                *self.counts.entry(key).or_default() += 1;
            }
            for key in self.counted.rules.difference(&access.rules).flat_map(keys_of) {
                let count = self.counts.remove(&key).expect("its rule has been counted");
                self.counts.extend((count > 1).then_some((key, count - 1)));
            }
            self.counted = Arc::clone(access);
        }
        &self.counts
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{
        messages::{Operation, Pattern, Permission, ResourceKind},
        random::Random,
    };

    use super::*;

    #[test]
    fn an_updated_tally_equals_a_new_one() {
        let (mut random, mut tally) = (Random::new(1), Tally::default());
        for _ in 0..200 {
            let rule = |_| Rule {
                resource: ResourceKind::Topic,
                pattern: Pattern::Literal,
                name: random.below(3).to_string(),
                user: random.below(4).to_string(),
                host: "*".to_owned(),
                operation: Operation::Read,
                permission: Permission::Allow,
            };
            let rules = (0..5).map(rule).collect::<Vec<_>>().into();
            let access = Arc::new(Access { rules, ..Access::default() });
            let user = |rule: Rule| [rule.user];
            assert_eq!(tally.of(&access, user), Tally::default().of(&access, user));
        }
    }
}
