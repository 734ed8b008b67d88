//! Changes and describes users and ACLs.

use tidemark_controller::{
    AccessChange, Answer, Command,
    access::{ANONYMOUS, canonical_principal},
};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        ChangeAccessRequest, ChangeAccessResponse, CheckRightRequest, CheckRightResponse,
        DescribeAccessRequest, DescribeAccessResponse, Operation, ResourceKind,
        RotatePasswordRequest, RotatePasswordResponse, UserDescription,
    },
    scram,
};
use tidemark_security::access::{CLUSTER, Caller, Identity, Resource};

use crate::{Guarded, audit, guarded::named_in_acls, wrong_answer};

/// Serves [`CheckRightRequest`].
pub fn check_right(broker: &Guarded, request: &CheckRightRequest) -> CheckRightResponse {
    let is_cluster = request.resource == ResourceKind::Cluster;
    let resource =
        if is_cluster { CLUSTER } else { Resource::new(request.resource, &request.name) };
    let mut response = CheckRightResponse::default();
    response.is_allowed = broker.may(&broker.image(), request.operation, resource);
    response.caller = match &broker.caller().identity {
        Identity::Anonymous => Some(ANONYMOUS.to_owned()),
        identity => identity.name().map(str::to_owned),
    };
    response
}

pub async fn change_access(
    broker: Guarded,
    request: ChangeAccessRequest,
) -> Result<ChangeAccessResponse, Failure> {
    let image = broker.image();
    let timeout_ms = request.timeout_ms;
    let enforced = request.enforced;
    let changes = in_order(request);
    let attempt = |change: &AccessChange| audit::access::begin(&broker, image.access(), change);
    // A denial is recorded under the first change.
    let first = changes.first().map(|first| attempt(first).unless(true).broker());
    first.as_ref().unwrap_or(&broker).require(Operation::Alter, CLUSTER)?;
    if enforced == Some(true) && !broker.caller().may(image.access(), Operation::Alter, CLUSTER) {
        let message = "this would lock you out: authenticate as a user that may alter the cluster, or as \
             the administrator with the cluster's `security_dir`";
        let failure = Failure::new(ErrorCode::InvalidRequest, message);
        attempt(&AccessChange::Enforce(true)).end(Some(&failure));
        return Err(failure);
    }
    let command = Command::ChangeAccess { changes };
    match broker.change_metadata(command, timeout_ms).await? {
        Answer::AccessChanged(changes) => Ok(ChangeAccessResponse { changes }),
        other => Err(wrong_answer(&other)),
    }
}

/// Serves [`RotatePasswordRequest`].
pub async fn rotate_password(
    broker: Guarded,
    request: RotatePasswordRequest,
) -> Result<RotatePasswordResponse, Failure> {
    let RotatePasswordRequest { user, verifiers, keep_old_ms, timeout_ms } = request;
    let until_ms = broker.clock.wall_ms().saturating_add_unsigned(keep_old_ms);
    let image = broker.image();
    let change = AccessChange::RotatePassword { user, verifiers, until_ms };
    let attempt = audit::access::begin(&broker, image.access(), &change);
    attempt.unless(true).broker().require(Operation::Alter, CLUSTER)?;
    // The controller may run release 0.5.0.
    image.require_old_passwords()?;
    match broker
        .change_metadata(Command::ChangeAccess { changes: vec![change] }, timeout_ms)
        .await?
    {
        Answer::AccessChanged(outcomes) => outcomes.into_iter().collect::<Result<(), _>>()?,
        other => return Err(wrong_answer(&other)),
    }
    Ok(RotatePasswordResponse {})
}

/// What is removed comes first, so that one request can replace rules and users.
fn in_order(request: ChangeAccessRequest) -> Vec<AccessChange> {
    let rules = request.remove_rules.into_iter().map(AccessChange::RemoveRule);
    let users = request.remove_users.into_iter().map(|user| AccessChange::RemoveUser { user });
    let verifiers = request.remove_verifiers.into_iter();
    let verifiers =
        verifiers.map(|(user, mechanism)| AccessChange::RemoveVerifier { user, mechanism });
    let set = request.set_verifiers.into_iter();
    let set = set.map(|(user, verifier)| AccessChange::SetVerifier { user, verifier });
    let added = request.add_rules.into_iter().map(AccessChange::AddRule);
    let enforced = request.enforced.into_iter().map(AccessChange::Enforce);
    let quotas = request.set_quotas.into_iter();
    let quotas = quotas.map(|(entity, quota)| AccessChange::SetQuota { entity, quota });
    let users = rules.chain(users).chain(verifiers).chain(set);
    users.chain(added).chain(enforced).chain(quotas).collect()
}

/// The response has no verifiers, because a verifier allows a password to be guessed offline.
pub fn describe_access(
    broker: &Guarded,
    request: &DescribeAccessRequest,
) -> Result<DescribeAccessResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let image = broker.image();
    let access = image.access();
    let principal = request.user.as_deref().map(canonical_principal);
    let principal = principal.as_deref();
    let is_asked_for =
        |user: &str| principal.is_none_or(|asked| asked == canonical_principal(user));
    let users = access.users.iter().filter(|(name, _)| is_asked_for(name));
    let users = users.map(|(name, user)| UserDescription {
        name: name.clone(),
        verifiers: user.verifiers.iter().map(|one| (one.mechanism, one.iterations)).collect(),
        salts: user.verifiers.iter().map(|one| scram::to_text(&one.salt)).collect(),
        old_password_until_ms: access
            .old_passwords
            .get(name)
            .map(|old| old.until_ms)
            .filter(|until_ms| *until_ms > broker.clock.wall_ms()),
    });
    let asked = principal.map(|user| Caller {
        identity: Identity::of_name(user, access),
        ..broker.caller().clone()
    });
    let may = asked.iter().flat_map(|asked| {
        let questions = request.may.iter();
        questions.map(|(operation, kind, name)| {
            asked.may_request(access, *operation, named_in_acls(&image, Resource::new(*kind, name)))
        })
    });
    let quotas = access.quotas.iter();
    let quotas = quotas
        .filter(|(entity, _)| entity.user.as_deref().map_or(principal.is_none(), is_asked_for));
    Ok(DescribeAccessResponse {
        enforced: access.enforced,
        users: users.collect(),
        rules: match principal {
            Some(principal) => access.rules.of_principal(principal).collect(),
            None => access.rules.iter().collect(),
        },
        quotas: quotas.map(|(entity, quota)| (entity.clone(), *quota)).collect(),
        refusals: broker
            .refusals
            .list()
            .into_iter()
            .filter(|refusal| is_asked_for(&refusal.user))
            .collect(),
        may: may.collect(),
    })
}
