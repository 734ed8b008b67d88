//! `DescribeUserScramCredentials` and `AlterUserScramCredentials`, through which Kafka's tools
//! manage passwords.
//!
//! A cluster that does not require authentication rejects passwords from these tools, because they
//! would give a false sense of security.

use std::collections::BTreeMap;

use tidemark_controller::Access;
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        error::to_kafka,
        messages::{
            AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ApiKey,
            DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
            alter_user_scram_credentials_request::{
                ScramCredentialDeletion, ScramCredentialUpsertion,
            },
            alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
            describe_user_scram_credentials_response::{
                CredentialInfo, DescribeUserScramCredentialsResult,
            },
        },
    },
    messages::{ChangeAccessRequest, Mechanism, Operation, Verifier},
    scram::{ITERATIONS_MAX, ITERATIONS_MIN},
};
use tidemark_security::{access::CLUSTER, audit::Action, login::Sasl};
use tidemark_service::{access::change_access, audit::list};

use super::sasl;
use crate::{Context, TIMEOUT_MS, reply::refused};

const NO_CREDENTIALS: &str = "this user has no credentials";

/// A code, and what it is about.
type Reason = (ResponseError, String);

/// What happens to a user.
#[derive(Clone, Debug)]
enum Change {
    Remove(Mechanism),
    Set(Verifier),
}

pub(crate) async fn describe(
    context: Context,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let image = context.broker.image();
    if let Err(failure) = context.broker.require_by(&image, Operation::Describe, CLUSTER) {
        let code = refused(&context, ApiKey::DescribeUserScramCredentials, &failure);
        return DescribeUserScramCredentialsResponse::default()
            .with_error_code(code)
            .with_error_message(Some(StrBytes::from_string(failure.message)));
    }
    let access = image.access();
    let asked = request.users.filter(|users| !users.is_empty());
    let all = || access.users.keys().map(|name| StrBytes::from_string(name.clone())).collect();
    let names: Vec<_> =
        asked.map_or_else(all, |users| users.into_iter().map(|user| user.name).collect());
    let mut times: BTreeMap<StrBytes, u32> = BTreeMap::new();
    for name in names {
        *times.entry(name).or_default() += 1;
    }
    let results = times.into_iter().map(|(user, times)| described(access, user, times));
    DescribeUserScramCredentialsResponse::default()
        .with_error_message(Some(StrBytes::default()))
        .with_results(results.collect())
}

fn described(access: &Access, name: StrBytes, times: u32) -> DescribeUserScramCredentialsResult {
    let result = DescribeUserScramCredentialsResult::default().with_error_message(None);
    let failed = |code: ResponseError, reason| {
        let result = DescribeUserScramCredentialsResult::default().with_error_code(code.code());
        result.with_error_message(Some(StrBytes::from_static_str(reason)))
    };
    let result = match access.users.get(&*name) {
        _ if times > 1 => {
            failed(ResponseError::DuplicateResource, "the request names this user more than once")
        }
        None => failed(ResponseError::ResourceNotFound, NO_CREDENTIALS),
        Some(user) => result.with_credential_infos(user.verifiers.iter().map(shown).collect()),
    };
    result.with_user(name)
}

fn shown(verifier: &Verifier) -> CredentialInfo {
    CredentialInfo::default()
        .with_mechanism(u8::from(verifier.mechanism).cast_signed())
        .with_iterations(i32::try_from(verifier.iterations).unwrap_or(i32::MAX))
}

pub(crate) async fn alter(
    context: Context,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let outcomes = change(&context, request).await;
    let results = outcomes.into_iter().map(|(user, outcome)| {
        let result = AlterUserScramCredentialsResult::default().with_user(user);
        match outcome {
            Ok(()) => result.with_error_message(None),
            Err((code, reason)) => result
                .with_error_code(code.code())
                .with_error_message(Some(StrBytes::from_string(reason))),
        }
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

/// Changes what can be changed, and returns the outcome for each user.
async fn change(
    context: &Context,
    request: AlterUserScramCredentialsRequest,
) -> BTreeMap<StrBytes, Result<(), Reason>> {
    let wanted = wanted(context, request);
    let mut request = ChangeAccessRequest { timeout_ms: TIMEOUT_MS, ..Default::default() };
    for (name, change) in &wanted {
        match change {
            Ok(Change::Remove(mechanism)) => {
                request.remove_verifiers.push((name.to_string(), *mechanism));
            }
            Ok(Change::Set(verifier)) => {
                request.set_verifiers.push((name.to_string(), verifier.clone()));
            }
            Err(_) => {}
        }
    }
    let removed = request.remove_verifiers.iter().map(|(name, _)| name);
    let set = request.set_verifiers.iter().map(|(name, _)| name);
    let names: Vec<_> = removed.chain(set).cloned().collect();
    let mut answers = BTreeMap::new();
    if !names.is_empty() {
        let changed = change_access(context.broker.clone(), request).await;
        let changes = changed
            .map_or_else(|failure| vec![Err(failure); names.len()], |response| response.changes);
        answers.extend(names.into_iter().zip(changes));
    }
    let outcome = |(name, change): (StrBytes, Result<Change, Reason>)| {
        let answer = answers.remove(&*name).unwrap_or(Ok(()));
        let answer = answer.map_err(|failure| code_of(context, failure));
        (name, change.and(answer))
    };
    wanted.into_iter().map(outcome).collect()
}

/// The change for each user, or why there is none.
fn wanted(
    context: &Context,
    request: AlterUserScramCredentialsRequest,
) -> BTreeMap<StrBytes, Result<Change, Reason>> {
    let image = context.broker.image();
    let deleted = request.deletions.iter().map(|it| it.name.as_str());
    let names = list(deleted.chain(request.upsertions.iter().map(|it| it.name.as_str())));
    let may = context.broker.attempting(Action::UserPassword, &names).require_by(
        &image,
        Operation::Alter,
        CLUSTER,
    );
    let may = may.map_err(|failure| code_of(context, failure));
    let offered = sasl::offered(&context.broker, context.is_private);
    let takes_passwords = offered.iter().any(|sasl| matches!(sasl, Sasl::Scram(_)));
    let deletions = request.deletions.into_iter().map(|deletion| {
        let change = deletion_of(image.access(), &deletion);
        (deletion.name, change)
    });
    let upsertions = request.upsertions.into_iter().map(|upsertion| {
        let no_login = || (ResponseError::UnsupportedSaslMechanism, sasl::NO_LOGIN.to_owned());
        let change = if takes_passwords { upsertion_of(&upsertion) } else { Err(no_login()) };
        (upsertion.name, change)
    });
    let mut wanted = BTreeMap::new();
    for (name, change) in deletions.chain(upsertions) {
        let twice = "a request can change each user only once".to_owned();
        wanted
            .entry(name)
            .and_modify(|change| {
                let refused = (ResponseError::DuplicateResource, twice);
                *change = may.clone().and(Err(refused));
            })
            .or_insert_with(|| may.clone().and(change));
    }
    // A denial has its event already, and `change_access` audits the valid changes.
    for (name, change) in wanted.iter().filter(|_| may.is_ok()) {
        if let Err((_, reason)) = change {
            let failure = Failure::new(ErrorCode::InvalidRequest, reason.clone());
            context.broker.audit(Action::UserPassword, name).end(Some(&failure));
        }
    }
    wanted
}

fn code_of(context: &Context, failure: Failure) -> Reason {
    refused(context, ApiKey::AlterUserScramCredentials, &failure);
    let code = match failure.code {
        ErrorCode::InvalidRequest => ResponseError::UnacceptableCredential,
        code => to_kafka(code),
    };
    (code, failure.message)
}

fn mechanism(code: i8) -> Result<Mechanism, Reason> {
    Mechanism::try_from(code.cast_unsigned())
        .map_err(|reason| (ResponseError::UnsupportedSaslMechanism, reason))
}

fn deletion_of(access: &Access, deletion: &ScramCredentialDeletion) -> Result<Change, Reason> {
    let none = (ResponseError::ResourceNotFound, NO_CREDENTIALS.to_owned());
    let user = access.users.get(&*deletion.name).ok_or_else(|| none.clone())?;
    let mechanism = mechanism(deletion.mechanism)?;
    if !user.verifiers.iter().any(|verifier| verifier.mechanism == mechanism) {
        return Err(none);
    }
    Ok(Change::Remove(mechanism))
}

fn upsertion_of(upsertion: &ScramCredentialUpsertion) -> Result<Change, Reason> {
    let mechanism = mechanism(upsertion.mechanism)?;
    let unacceptable = |reason| (ResponseError::UnacceptableCredential, reason);
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
        let reason = format!("use {ITERATIONS_MIN} to {ITERATIONS_MAX} iterations");
        return Err(unacceptable(reason));
    }
    let (given, needed) = (upsertion.salted_password.len(), mechanism.key_bytes());
    if given != needed {
        let name = mechanism.name();
        let reason = format!("a salted password of {name} must have {needed} bytes, not {given}");
        return Err(unacceptable(reason));
    }
    let salt = upsertion.salt.to_vec();
    Ok(Change::Set(Verifier::new(mechanism, &upsertion.salted_password, salt, iterations)))
}
