//! Describes and alters client quotas. [`tidemark_security::quotas`] enforces them.

use std::collections::BTreeMap;

use tidemark_controller::{AccessChange, Answer, Command};
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            AlterClientQuotasRequest, AlterClientQuotasResponse, ApiKey,
            DescribeClientQuotasRequest, DescribeClientQuotasResponse, alter_client_quotas_request,
            alter_client_quotas_response, describe_client_quotas_request::ComponentData,
            describe_client_quotas_response,
        },
    },
    messages::{Operation, Quota, QuotaEntity},
};
use tidemark_security::{access::CLUSTER, audit::Action};
use tidemark_service::audit::list;

use crate::{Context, TIMEOUT_MS, reply::refused};

/// Kafka's names of entities and rates.
const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";
const PRODUCER_BYTE_RATE: &str = "producer_byte_rate";
const CONSUMER_BYTE_RATE: &str = "consumer_byte_rate";
const CONNECTION_CREATION_RATE: &str = "connection_creation_rate";

/// `MatchType` of a filter: this name, the quota for all others, any.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const SPECIFIED: i8 = 2;

pub(crate) async fn describe(
    context: Context,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    if let Err(failure) = context.broker.require(Operation::DescribeConfigs, CLUSTER) {
        return DescribeClientQuotasResponse::default()
            .with_error_code(refused(&context, ApiKey::DescribeClientQuotas, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message)))
            .with_entries(None);
    }
    let filters = match filters(&request.components) {
        Ok(filters) => filters,
        Err((error, message)) => {
            return DescribeClientQuotasResponse::default()
                .with_error_code(error.code())
                .with_error_message(Some(StrBytes::from_string(message)))
                .with_entries(None);
        }
    };
    let image = context.broker.image();
    let matches = |entity: &QuotaEntity| {
        let parts = parts(entity);
        let has = |kind: &str, wanted: Option<&str>| {
            parts.iter().any(|(part, name)| *part == kind && wanted.is_none_or(|it| it == *name))
        };
        filters.iter().all(|(kind, wanted)| has(kind, *wanted))
            && (!request.strict || parts.len() == filters.len())
    };
    let entries = image.access().quotas.iter().filter(|(entity, _)| matches(entity));
    DescribeClientQuotasResponse::default()
        .with_error_message(Some(StrBytes::default()))
        .with_entries(Some(entries.map(|(entity, quota)| described(entity, *quota)).collect()))
}

/// The name that each kind of entity has to have; `None`: any. An empty name is the quota for all others.
fn filters(
    components: &[ComponentData],
) -> Result<BTreeMap<&str, Option<&str>>, (ResponseError, String)> {
    let mut filters = BTreeMap::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            let error = match kind {
                "" => ResponseError::InvalidRequest,
                _ => ResponseError::UnsupportedVersion,
            };
            return Err((
                error,
                format!("the quota entity type must be {USER}, {CLIENT_ID} or {IP}, not {kind:?}"),
            ));
        }
        let wanted = match (component.match_type, component._match.as_ref()) {
            (EXACT, Some(name)) => Some(name.as_str()),
            (DEFAULT, None) => Some(""),
            (SPECIFIED, None) => None,
            (EXACT | DEFAULT | SPECIFIED, _) => {
                let message =
                    "an exact-match filter requires a name, and other filters must not have one";
                return Err((ResponseError::InvalidRequest, message.to_owned()));
            }
            (other, _) => {
                return Err((ResponseError::InvalidRequest, format!("unknown match type {other}")));
            }
        };
        if filters.insert(kind, wanted).is_some() {
            return Err((ResponseError::InvalidRequest, format!("{kind} is in the filter twice")));
        }
    }
    if filters.contains_key(IP) && filters.len() > 1 {
        let message = format!("a quota for {IP} cannot be combined with {USER} or {CLIENT_ID}");
        return Err((ResponseError::InvalidRequest, message));
    }
    Ok(filters)
}

/// What an entity consists of, with Kafka's names.
fn parts(entity: &QuotaEntity) -> Vec<(&'static str, &str)> {
    let QuotaEntity { user, client_id, ip } = entity;
    let parts = [(USER, user), (CLIENT_ID, client_id), (IP, ip)];
    parts.into_iter().filter_map(|(kind, name)| Some((kind, name.as_deref()?))).collect()
}

fn described(entity: &QuotaEntity, quota: Quota) -> describe_client_quotas_response::EntryData {
    let entity = parts(entity).into_iter().map(|(kind, name)| {
        let name = (!name.is_empty()).then(|| StrBytes::from_string(name.to_owned()));
        describe_client_quotas_response::EntityData::default()
            .with_entity_type(StrBytes::from_static_str(kind))
            .with_entity_name(name)
    });
    let rates = [
        (PRODUCER_BYTE_RATE, quota.producer_byte_rate),
        (CONSUMER_BYTE_RATE, quota.consumer_byte_rate),
        (CONNECTION_CREATION_RATE, quota.connection_creation_rate),
    ];
    let values = rates.into_iter().filter_map(|(key, rate)| {
        #[expect(clippy::cast_precision_loss, reason = "Kafka has rates as floating-point numbers")]
        let rate = rate? as f64;
        let value = describe_client_quotas_response::ValueData::default();
        Some(value.with_key(StrBytes::from_static_str(key)).with_value(rate))
    });
    describe_client_quotas_response::EntryData::default()
        .with_entity(entity.collect())
        .with_values(values.collect())
}

pub(crate) async fn alter(
    context: Context,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let image = context.broker.image();
    let quotas = &image.access().quotas;
    // Before anything in it is read.
    let entities = request.entries.iter().flat_map(|entry| &entry.entity);
    let names = list(entities.map(|it| it.entity_name.as_deref().unwrap_or("*")));
    let may_alter = context
        .broker
        .attempting(Action::QuotaConfigure, &names)
        .require(Operation::AlterConfigs, CLUSTER);
    let change = |entry| may_alter.clone().and_then(|()| change(quotas, entry));
    let wanted: Vec<_> = request.entries.iter().map(change).collect();
    let changes: Vec<_> =
        wanted.iter().filter_map(|wanted| wanted.as_ref().ok().cloned()).collect();
    let command = Command::ChangeAccess { changes };
    let decided = if request.validate_only {
        image.validate(&command)
    } else {
        context.broker.change_metadata(command, TIMEOUT_MS).await
    };
    let mut answers = match decided {
        Ok(Answer::AccessChanged(answers)) => answers.into_iter(),
        Ok(_) => Vec::new().into_iter(),
        Err(failure) => vec![Err(failure); wanted.len()].into_iter(),
    };
    let outcomes = wanted.into_iter().map(|wanted| {
        let unanswered = || Failure::new(ErrorCode::Internal, "the controller did not respond");
        wanted.and_then(|_change| answers.next().unwrap_or_else(|| Err(unanswered())))
    });
    let entries = request.entries.iter().zip(outcomes).map(|(entry, outcome)| {
        let entity = entry.entity.iter().map(|one| {
            alter_client_quotas_response::EntityData::default()
                .with_entity_type(one.entity_type.clone())
                .with_entity_name(one.entity_name.clone())
        });
        let answer =
            alter_client_quotas_response::EntryData::default().with_entity(entity.collect());
        let Err(failure) = outcome else { return answer.with_error_message(None) };
        answer
            .with_error_code(refused(&context, ApiKey::AlterClientQuotas, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message)))
    });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

/// The quota that an entity will have.
fn change(
    quotas: &tidemark_controller::access::Quotas,
    entry: &alter_client_quotas_request::EntryData,
) -> Result<AccessChange, Failure> {
    let refuse = |message: String| Err(Failure::new(ErrorCode::InvalidRequest, message));
    let mut entity = QuotaEntity::default();
    for part in &entry.entity {
        let place = match part.entity_type.as_str() {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            other => {
                return refuse(format!(
                    "the quota entity type must be {USER}, {CLIENT_ID} or {IP}, not {other:?}"
                ));
            }
        };
        let name = part.entity_name.as_ref().map(ToString::to_string);
        if place.is_some() || name.as_deref() == Some("") {
            return refuse(format!("{} needs one name", part.entity_type.as_str()));
        }
        *place = Some(name.unwrap_or_default());
    }
    let mut quota = quotas.get(&entity).copied().unwrap_or_default();
    for (place, op) in entry.ops.iter().enumerate() {
        let key = op.key.as_str();
        if entry.ops[..place].iter().any(|earlier| earlier.key == op.key) {
            return refuse(format!("{key} is in the request twice"));
        }
        let rate = match key {
            PRODUCER_BYTE_RATE => &mut quota.producer_byte_rate,
            CONSUMER_BYTE_RATE => &mut quota.consumer_byte_rate,
            CONNECTION_CREATION_RATE => &mut quota.connection_creation_rate,
            _ if op.remove => continue,
            _ => {
                return refuse(format!(
                    "unsupported quota {key:?}; use {PRODUCER_BYTE_RATE}, {CONSUMER_BYTE_RATE} \
                     or, for {IP}, {CONNECTION_CREATION_RATE}"
                ));
            }
        };
        *rate = if op.remove { None } else { Some(whole(key, op.value)?) };
    }
    Ok(AccessChange::SetQuota { entity, quota })
}

fn whole(key: &str, value: f64) -> Result<u64, Failure> {
    /// Above it not every whole number is a floating-point number.
    const MAX: f64 = 9_007_199_254_740_992.0;
    if (1.0..=MAX).contains(&value) && value.fract() == 0.0 {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it is a whole number in the range"
        )]
        return Ok(value as u64);
    }
    let message = format!("{key} must be a positive whole number, not {value}");
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}
