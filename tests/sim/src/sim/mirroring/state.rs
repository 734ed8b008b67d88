//! The ACLs and schemas of the source, and what the promoted cluster must have of them.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{AccessChange, Command};
use tidemark_protocol::{
    ErrorCode,
    messages::{
        Operation, Pattern, Permission, RegistryCall, RegistryRequest, ResourceKind, Rule,
        SchemaDefinition, SchemaKey, SchemaType,
    },
};

use super::{
    calls::{Called, TIMEOUT_MS, not_yet, submit},
    pair::{Pair, Side},
    workload::PLAIN,
};
use crate::{oracle::require, sim::heal::RunError};

const USERS: u64 = 4;

#[derive(Default)]
pub(super) struct State {
    /// Every ACL that the source has had.
    rules: BTreeSet<Rule>,
    /// The text of each schema whose registration the source has acknowledged.
    schemas: BTreeMap<u32, String>,
    registrations: u64,
}

impl State {
    /// Grants or revokes a right, or registers a schema.
    pub(super) fn work(&mut self, pair: &mut Pair) -> Result<(), RunError> {
        if pair.core.chance(500) {
            if let Ok((id, text)) = self.register(pair, Side::East)? {
                self.schemas.insert(id, text);
            }
            return Ok(());
        }
        let rule = read_rule(&format!("reader-{}", pair.core.draw(1, USERS)));
        self.rules.insert(rule.clone());
        let grants = pair.core.chance(600);
        let change = if grants { AccessChange::AddRule } else { AccessChange::RemoveRule };
        let command = Command::ChangeAccess { changes: vec![change(rule)] };
        submit(pair, &command, ErrorCode::TopicExists)
    }

    /// Registers a schema that no cluster has, and returns its id and its text.
    fn register(&mut self, pair: &mut Pair, side: Side) -> Called<(u32, String)> {
        self.registrations += 1;
        let text = format!(r#"{{"type":"int","n":{}}}"#, self.registrations);
        let call = RegistryCall::Register {
            subject: format!("subject-{}", self.registrations % 3),
            definition: SchemaDefinition::new(SchemaType::Avro, text),
            normalize: false,
        };
        let registered = pair.call_slow(side, &RegistryRequest::new(call, TIMEOUT_MS))?;
        Ok(registered.and_then(|response| match response.schema {
            Some(schema) => Ok((schema.id.id, schema.definition.text)),
            None => not_yet("the response has no schema"),
        }))
    }

    pub(super) fn check(&mut self, pair: &mut Pair, is_planned: bool) -> Result<(), RunError> {
        let rules_of = |side| pair.image(side).access().rules.iter().collect::<BTreeSet<_>>();
        let copied = rules_of(Side::West);
        require(copied.is_subset(&self.rules), "M12", || format!("the copy has {copied:?}"))
            .map_err(RunError::Safety)?;
        if is_planned {
            pair.retry(("M12", "the ACLs"), |pair| {
                let [east, west] = [Side::East, Side::West]
                    .map(|side| pair.image(side).access().rules.iter().collect::<BTreeSet<_>>());
                Ok(if east == west { Ok(()) } else { not_yet(format!("{west:?}, not {east:?}")) })
            })?;
        }
        pair.core.figures.happened_times("mirrored ACLs", copied.len() as u64);

        pair.retry(("M13", "a new schema"), |pair| self.register(pair, Side::West))?;
        for (id, text) in &self.schemas {
            let found = pair.retry(("M13", "a schema"), |pair| schema(pair, *id))?;
            let is_right = found.as_ref().map_or(!is_planned, |found| found == text);
            require(is_right, "M13", || format!("schema {id} is {found:?}, not {text}"))
                .map_err(RunError::Safety)?;
            pair.core.figures.happened_times("mirrored schemas", found.is_some().into());
        }
        Ok(())
    }
}

pub(super) fn read_rule(user: &str) -> Rule {
    Rule {
        resource: ResourceKind::Topic,
        pattern: Pattern::Literal,
        name: PLAIN.to_owned(),
        user: user.to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    }
}

/// The text of a schema in the promoted cluster.
fn schema(pair: &mut Pair, id: u32) -> Called<Option<String>> {
    let call = RegistryCall::Schema { key: SchemaKey::Id(id), subject: String::new() };
    Ok(match pair.call_slow(Side::West, &RegistryRequest::new(call, TIMEOUT_MS))? {
        Ok(response) => Ok(response.schema.map(|schema| schema.definition.text)),
        Err(failure) if failure.code == ErrorCode::UnknownSchema => Ok(None),
        Err(failure) => Err(failure),
    })
}
