//! The ACL APIs, through which Kafka's tools describe and change the cluster's ACLs.

use std::collections::BTreeMap;

use tidemark_controller::access::{
    ANY, CHANGES_MAX, Rules, canonical_principal, is_same_principal,
};
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
            DescribeAclsRequest, DescribeAclsResponse,
            create_acls_request::AclCreation,
            create_acls_response::AclCreationResult,
            delete_acls_request::DeleteAclsFilter,
            delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl},
            describe_acls_response::{AclDescription, DescribeAclsResource},
        },
    },
    messages::{ChangeAccessRequest, Operation, Pattern, Permission, ResourceKind, Rule},
};
use tidemark_security::{access::CLUSTER, audit::Action};
use tidemark_service::{access::change_access, audit::list};

use crate::{Context, TIMEOUT_MS, reply::refused};

/// In a filter: each resource type, pattern, operation or permission.
const EACH: i8 = 1;
/// In a filter: the patterns that cover the name, whatever their kind.
const MATCH: i8 = 2;
/// The kind of principals that there is, with what separates it from the name.
const USER: &str = "User:";
const NO_AUTHORIZER: &str = "this cluster has no authorizer: every client may do everything";

fn text(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}

/// What a request wants to see or delete. `None`: any.
struct Filter<'a> {
    resource: i8,
    pattern: i8,
    name: Option<&'a str>,
    principal: Option<&'a str>,
    host: Option<&'a str>,
    operation: i8,
    permission: i8,
}

impl Filter<'_> {
    /// The matching rules. A filter with a name or a principal does not look at all others.
    fn select(&self, rules: &Rules) -> Vec<Rule> {
        let principal =
            self.principal.and_then(|it| it.strip_prefix(USER)).map(canonical_principal);
        let candidates: Box<dyn Iterator<Item = Rule>> = match (self.name, &principal) {
            (Some(name), _) if self.pattern != MATCH => Box::new(rules.named(name)),
            (_, Some(principal)) => Box::new(rules.of_principal(principal)),
            _ => Box::new(rules.iter()),
        };
        candidates.filter(|rule| self.matches(rule)).collect()
    }

    /// As `AclBindingFilter.matches` in Kafka, except that a certificate subject matches in any spelling.
    fn matches(&self, rule: &Rule) -> bool {
        let is = |wanted: i8, code: u8| wanted == EACH || u8::try_from(wanted) == Ok(code);
        let has_name = self.name.is_none_or(|name| match (self.pattern, rule.pattern) {
            (MATCH, Pattern::Literal) => rule.name == name || rule.name == ANY,
            (MATCH, Pattern::Prefixed) => name.starts_with(&rule.name),
            _ => rule.name == name,
        });
        has_name
            && is(self.resource, rule.resource.into())
            && (self.pattern == MATCH || is(self.pattern, rule.pattern.into()))
            && self.host.is_none_or(|host| host == rule.host)
            && is(self.operation, rule.operation.into())
            && is(self.permission, rule.permission.into())
            && self.principal.is_none_or(|wanted| {
                wanted.strip_prefix(USER).is_some_and(|user| is_same_principal(user, &rule.user))
            })
    }
}

/// A code that is below 128, as all of Kafka's are.
fn code(code: impl Into<u8>) -> i8 {
    i8::try_from(code.into()).expect("Kafka's codes are small")
}

pub(crate) async fn describe(
    context: Context,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let (image, response) = (context.broker.image(), DescribeAclsResponse::default());
    // Until users or rules are made, this is like a Kafka without an authorizer.
    if !image.access().is_used() {
        return response
            .with_error_code(ResponseError::SecurityDisabled.code())
            .with_error_message(Some(text(NO_AUTHORIZER)));
    }
    if let Err(failure) = context.broker.require(Operation::Describe, CLUSTER) {
        return response
            .with_error_code(refused(&context, ApiKey::DescribeAcls, &failure))
            .with_error_message(Some(text(failure.message)));
    }
    let filter = Filter {
        resource: request.resource_type_filter,
        pattern: pattern_type(context.version, request.pattern_type_filter),
        name: request.resource_name_filter.as_deref(),
        principal: request.principal_filter.as_deref(),
        host: request.host_filter.as_deref(),
        operation: request.operation,
        permission: request.permission_type,
    };
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for rule in filter.select(&image.access().rules) {
        let shown = AclDescription::default()
            .with_principal(text(format!("{USER}{}", rule.user)))
            .with_host(text(rule.host))
            .with_operation(code(rule.operation))
            .with_permission_type(code(rule.permission));
        resources.entry((rule.resource, rule.pattern, rule.name)).or_default().push(shown);
    }
    let resources = resources.into_iter().map(|((resource, pattern, name), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(code(resource))
            .with_pattern_type(code(pattern))
            .with_resource_name(text(name))
            .with_acls(acls)
    });
    response.with_error_message(None).with_resources(resources.collect())
}

pub(crate) async fn create(context: Context, request: CreateAclsRequest) -> CreateAclsResponse {
    let result = |outcome: Result<(), Failure>| match outcome {
        Ok(()) => AclCreationResult::default().with_error_message(None),
        Err(failure) => AclCreationResult::default()
            .with_error_code(refused(&context, ApiKey::CreateAcls, &failure))
            .with_error_message(Some(text(failure.message))),
    };
    if !context.broker.image().access().is_used() {
        let disabled = AclCreationResult::default()
            .with_error_code(ResponseError::SecurityDisabled.code())
            .with_error_message(Some(text(NO_AUTHORIZER)));
        return CreateAclsResponse::default().with_results(vec![disabled; request.creations.len()]);
    }
    // Before anything in it is read.
    let names = list(request.creations.iter().map(|it| it.resource_name.as_str()));
    let may_create =
        context.broker.attempting(Action::AclCreate, &names).require(Operation::Alter, CLUSTER);
    let rule = |asked| may_create.clone().and_then(|()| rule(context.version, asked));
    let rules: Vec<_> = request.creations.iter().map(rule).collect();
    let valid: Vec<_> = rules.iter().filter_map(|rule| rule.as_ref().ok().cloned()).collect();
    let added = |rules| ChangeAccessRequest { add_rules: rules, ..ChangeAccessRequest::default() };
    let mut outcomes = change(&context, valid, added).await.into_iter();
    let results = rules.into_iter().map(|rule| {
        result(rule.and_then(|_| outcomes.next().expect("there is one for each valid rule")))
    });
    CreateAclsResponse::default().with_results(results.collect())
}

/// The rule that a request wants, if there can be such rules.
fn rule(version: i16, asked: &AclCreation) -> Result<Rule, Failure> {
    fn known<T: TryFrom<u8>>(code: i8, what: &str) -> Result<T, Failure> {
        let known = u8::try_from(code).ok().and_then(|code| T::try_from(code).ok());
        known.ok_or_else(|| invalid(format!("unsupported ACL {what} {code}")))
    }
    let Some(user) = asked.principal.strip_prefix(USER) else {
        let principal = asked.principal.as_str();
        return Err(invalid(format!(
            "invalid principal {principal:?}: prefix the name with `{USER}`"
        )));
    };
    let rule = Rule {
        resource: known(asked.resource_type, "resource type")?,
        pattern: known(pattern_type(version, asked.resource_pattern_type), "pattern type")?,
        name: asked.resource_name.to_string(),
        user: user.to_owned(),
        host: asked.host.to_string(),
        operation: known(asked.operation, "operation")?,
        permission: known::<Permission>(asked.permission_type, "permission")?,
    };
    if rule.resource == ResourceKind::Cluster && rule.name != CLUSTER.name {
        return Err(invalid(format!("the cluster resource must be named {:?}", CLUSTER.name)));
    }
    Ok(rule)
}

/// Version 0 has no pattern type, and means literal names.
fn pattern_type(version: i16, sent: i8) -> i8 {
    if version == 0 { code(Pattern::Literal) } else { sent }
}

fn invalid(message: String) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}

pub(crate) async fn delete(context: Context, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let image = context.broker.image();
    // Until users or rules are made, this is like a Kafka without an authorizer.
    if !image.access().is_used() {
        let disabled = DeleteAclsFilterResult::default()
            .with_error_code(ResponseError::SecurityDisabled.code())
            .with_error_message(Some(text(NO_AUTHORIZER)));
        return DeleteAclsResponse::default()
            .with_filter_results(vec![disabled; request.filters.len()]);
    }
    let names =
        list(request.filters.iter().map(|it| it.resource_name_filter.as_deref().unwrap_or(ANY)));
    let may_delete =
        context.broker.attempting(Action::AclDelete, &names).require(Operation::Alter, CLUSTER);
    let mut results = Vec::with_capacity(request.filters.len());
    for filter in &request.filters {
        let filter = read(context.version, filter);
        let result = DeleteAclsFilterResult::default().with_error_message(None);
        if let Err(failure) = &may_delete {
            results.push(
                result
                    .with_error_code(refused(&context, ApiKey::DeleteAcls, failure))
                    .with_error_message(Some(text(failure.message.clone()))),
            );
            continue;
        }
        let rules = filter.select(&image.access().rules);
        let removed =
            |rules| ChangeAccessRequest { remove_rules: rules, ..ChangeAccessRequest::default() };
        let outcomes = change(&context, rules.clone(), removed).await;
        let matching = rules.into_iter().zip(outcomes).map(|(rule, outcome)| {
            let error = outcome.err().map(|failure| {
                let code = refused(&context, ApiKey::DeleteAcls, &failure);
                (code, text(failure.message))
            });
            let (code, message) = error.unzip();
            shown(rule).with_error_code(code.unwrap_or_default()).with_error_message(message)
        });
        results.push(result.with_matching_acls(matching.collect()));
    }
    DeleteAclsResponse::default().with_filter_results(results)
}

fn read(version: i16, filter: &DeleteAclsFilter) -> Filter<'_> {
    Filter {
        resource: filter.resource_type_filter,
        pattern: pattern_type(version, filter.pattern_type_filter),
        name: filter.resource_name_filter.as_deref(),
        principal: filter.principal_filter.as_deref(),
        host: filter.host_filter.as_deref(),
        operation: filter.operation,
        permission: filter.permission_type,
    }
}

fn shown(rule: Rule) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_resource_type(code(rule.resource))
        .with_resource_name(text(rule.name))
        .with_pattern_type(code(rule.pattern))
        .with_principal(text(format!("{USER}{}", rule.user)))
        .with_host(text(rule.host))
        .with_operation(code(rule.operation))
        .with_permission_type(code(rule.permission))
}

/// Makes a change with each of the rules, as many at a time as a request may have.
async fn change(
    context: &Context,
    rules: Vec<Rule>,
    request: impl Fn(Vec<Rule>) -> ChangeAccessRequest,
) -> Vec<Result<(), Failure>> {
    let mut outcomes = Vec::with_capacity(rules.len());
    for some in rules.chunks(CHANGES_MAX) {
        let request = ChangeAccessRequest { timeout_ms: TIMEOUT_MS, ..request(some.to_vec()) };
        match change_access(context.broker.clone(), request).await {
            Ok(changed) => outcomes.extend(changed.changes),
            Err(failure) => outcomes.extend(some.iter().map(|_| Err(failure.clone()))),
        }
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_as_in_kafka() {
        let rule = |pattern, name: &str| Rule {
            resource: ResourceKind::Topic,
            pattern,
            name: name.to_owned(),
            user: "shop".to_owned(),
            host: ANY.to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        let rules = [
            rule(Pattern::Literal, "orders"),
            rule(Pattern::Literal, ANY),
            rule(Pattern::Prefixed, "ord"),
            rule(Pattern::Prefixed, "orders"),
        ];
        let found = |pattern, name| {
            let filter = Filter {
                resource: EACH,
                pattern,
                name,
                principal: Some("User:shop"),
                host: None,
                operation: EACH,
                permission: EACH,
            };
            rules.each_ref().map(|rule| filter.matches(rule))
        };
        let (literal, prefixed) = (code(Pattern::Literal), code(Pattern::Prefixed));
        assert_eq!(found(MATCH, Some("orders")), [true, true, true, true]);
        assert_eq!(found(MATCH, Some("order")), [false, true, true, false]);
        assert_eq!(found(EACH, Some("orders")), [true, false, false, true]);
        assert_eq!(found(literal, Some("orders")), [true, false, false, false]);
        assert_eq!(found(prefixed, None), [false, false, true, true]);
        assert_eq!(found(MATCH, None), [true, true, true, true]);
    }
}
