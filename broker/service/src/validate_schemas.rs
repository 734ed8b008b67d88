//! Validates produced records against the schema registry, for topics that ask for it. Batches are never
//! rewritten.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc, time::Duration};

use smallvec::SmallVec;
use tidemark_controller::{
    Topic,
    settings::{SchemaRule, SchemaRules},
};
use tidemark_formats::schemas::{Part, describe, payload, schema_key};
use tidemark_node::registry::Admission;
use tidemark_partitions::shard::Batches;
use tidemark_protocol::{ErrorCode, Failure, batch::Batch, messages::SchemaKey};
use tidemark_schema::Schema;
use tokio::time::Instant;

use crate::{broker::Broker, validate::BatchRejection};

/// How long a produce request waits for the registry. Its connection waits with it, which keeps the order.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Most schemas in the batches of one partition.
const SCHEMAS_MAX: usize = 256;

/// A schema that records name, and the first of them.
type Named = (Part, SchemaKey, u32);

/// `is_large`: the batches decompress to more than a network thread may hold.
pub(super) async fn validate_schemas(
    broker: &Broker,
    topic: &Topic,
    rules: SchemaRules,
    batches: &Batches,
    is_large: bool,
) -> Result<(), BatchRejection> {
    let registry = &broker.registry;
    let named = if is_large {
        let batches = batches.clone();
        registry.compute(move || named_schemas(&batches, rules)).await??
    } else {
        named_schemas(batches, rules)?
    };
    let mut schemas = BTreeMap::new();
    for (part, key, index) in named {
        let rule = rule_for(rules, part).expect("only such parts are looked at");
        let admission = Admission { topic_id: topic.id, part, strategy: rule.strategy, key };
        if !rule.is_full && registry.is_admitted(admission) {
            continue;
        }
        let deadline = Instant::now() + REGISTRY_TIMEOUT;
        let loading = async {
            registry.admit(topic, admission, deadline).await?;
            if rule.is_full {
                let stored = registry.schema(key, &part.subject(&topic.name), deadline).await?;
                schemas.insert((part, key), registry.parsed(stored, deadline).await?);
            }
            Ok(())
        };
        Box::pin(loading).await.map_err(|failure: Failure| {
            if failure.code.is_retriable() {
                failure.into()
            } else {
                refusal(index, part, &failure.message)
            }
        })?;
    }
    if schemas.is_empty() {
        return Ok(());
    }
    let batches = batches.clone();
    registry.compute(move || check_payloads(&batches, rules, &schemas)).await?
}

fn rule_for(rules: SchemaRules, part: Part) -> Option<SchemaRule> {
    match part {
        Part::Key => rules.key,
        Part::Value => rules.value,
    }
}

/// Shows each key and value that has a rule and is not null to `check`, with its header and the index of
/// its record, until that returns a reason to refuse it.
fn each_part(
    batches: &[Batch],
    rules: SchemaRules,
    mut check: impl FnMut(u32, Part, &[u8], Option<&[u8]>) -> Result<(), String>,
) -> Result<(), BatchRejection> {
    let mut index = 0;
    for batch in batches {
        let flow = batch.visit_records(|record| {
            for (part, bytes) in [
                (Part::Key, rules.key.and(record.key)),
                (Part::Value, rules.value.and(record.value)),
            ] {
                if let Some(Err(why)) =
                    bytes.map(|bytes| check(index, part, bytes, record.header(part.header())))
                {
                    return ControlFlow::Break(refusal(index, part, &why));
                }
            }
            index += 1;
            ControlFlow::Continue(())
        });
        if let ControlFlow::Break(refusal) =
            flow.map_err(|it| Failure::new(it.code(), it.to_string()))?
        {
            return Err(refusal);
        }
    }
    Ok(())
}

fn named_schemas(
    batches: &[Batch],
    rules: SchemaRules,
) -> Result<SmallVec<Named, 2>, BatchRejection> {
    let mut named = SmallVec::<Named, 2>::new();
    each_part(batches, rules, |index, part, bytes, header| {
        let key = schema_key(bytes, header)
            .ok_or("it names no schema; use a serializer of the schema registry")?;
        if !named.iter().any(|known| (known.0, known.1) == (part, key)) {
            if named.len() >= SCHEMAS_MAX {
                return Err(format!(
                    "a request can name {SCHEMAS_MAX} schemas for a partition; send smaller batches"
                ));
            }
            named.push((part, key, index));
        }
        Ok(())
    })?;
    Ok(named)
}

fn check_payloads(
    batches: &[Batch],
    rules: SchemaRules,
    schemas: &BTreeMap<(Part, SchemaKey), Arc<Schema>>,
) -> Result<(), BatchRejection> {
    each_part(batches, rules, |_, part, bytes, header| {
        let found =
            schema_key(bytes, header).and_then(|key| Some((key, schemas.get(&(part, key))?)));
        let Some((key, schema)) = found else { return Ok(()) };
        let valid = schema.validate(&payload(bytes, header));
        valid.map_err(|error| {
            format!("it does not match the schema with {}: {error}", describe(key))
        })
    })
}

fn refusal(index: u32, part: Part, why: &str) -> BatchRejection {
    let part = part.name();
    let message =
        format!("the topic validates schemas, and rejects the {part} of record {index}: {why}");
    let failure = Failure::new(ErrorCode::InvalidBatch, message);
    BatchRejection { records: vec![(index, failure.message.clone())], failure }
}
