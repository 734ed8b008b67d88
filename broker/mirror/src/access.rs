//! Copies a source's ACLs and quotas, and describes what a promotion leaves in effect.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{
    AccessChange, AccessPlan, ChangeMirror, Fences, Image,
    access::{ANY, CHANGES_MAX, check_user_name},
    mirror_facts::covers,
    names::quote,
};
use tidemark_mirror_core::{
    kafka::{DescribeAcls, DescribeQuotas, code},
    rights::Right,
};
use tidemark_node::inventory::State;
use tidemark_protocol::{
    Failure,
    messages::{ANONYMOUS, Operation, Pattern, Permission, Quota, QuotaEntity, ResourceKind, Rule},
};

use crate::{
    Mirrors, client::Client, connection::error_name, first_of, inventory, some_of, standby,
    supervisor::Findings,
};

/// Most ACLs or quotas that a warning names. The operator may have to change each of them.
const NAMED_MAX: usize = 50;

/// What the source has, as far as it exists here.
#[derive(Default)]
struct SourceAccess {
    rules: BTreeSet<Rule>,
    quotas: BTreeMap<QuotaEntity, Quota>,
    /// A problem keeps all ACLs from being copied.
    findings: Findings,
}

impl SourceAccess {
    fn plan(&self, image: &Image, mirror: &str, client: &Client) -> AccessPlan {
        let has_topic = |name: &str| client.cluster.topics.contains_key(name);
        image.plan_access(mirror, (&self.rules, &self.quotas), has_topic)
    }
}

async fn read(client: &mut Client, image: &Image) -> Result<SourceAccess, String> {
    let hint = |why| {
        format!("{why}; the source's user needs `Describe` and `DescribeConfigs` on the cluster")
    };
    let (acls, quotas) =
        (client.call_any(DescribeAcls).await, client.call_optional(DescribeQuotas).await);
    for (right, error) in [
        (Right::DescribeCluster, acls.as_ref().err()),
        (Right::DescribeClusterConfigs, quotas.as_ref().err()),
    ] {
        if error.is_some_and(|why| why.contains(&error_name(code::CLUSTER_AUTHORIZATION_FAILED))) {
            client.missing_rights.add(right, "");
        }
    }
    let (acls, quotas) = (acls.map_err(hint)?, quotas.map_err(hint)?);
    let mut access = SourceAccess::default();
    if quotas.is_none() {
        let warning = "the source does not support DescribeClientQuotas, so quotas are not copied";
        access.findings.warnings.push(warning.to_owned());
        // So that those copied earlier stay.
        access.quotas.extend(image.access().quotas.iter().map(|(it, quota)| (it.clone(), *quota)));
    }
    let (mut allowing, mut denying, mut limits) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for acl in acls {
        match acl.rule().filter(|rule| AccessChange::AddRule(rule.clone()).is_valid()) {
            Some(rule) => access.rules.insert(rule),
            None if acl.is_allowing() => allowing.insert(quote(&acl.principal)),
            None => denying.insert(quote(&acl.principal)),
        };
    }
    for one in quotas.unwrap_or_default() {
        limits.extend(one.unsupported.iter().map(|name| quote(name)));
        let change = AccessChange::SetQuota { entity: one.entity.clone(), quota: one.quota };
        if one.quota != Quota::default() && change.is_valid() {
            access.quotas.insert(one.entity, one.quota);
        }
    }
    let Findings { problems, warnings, .. } = &mut access.findings;
    let unsupported = "name a principal type, resource or operation that Tidemark does not have";
    if !denying.is_empty() {
        let who = some_of(denying);
        problems.push(format!(
            "DENY ACLs of {who} {unsupported}; replace them at the source, or do without --access"
        ));
    }
    if !allowing.is_empty() {
        warnings.push(format!("ACLs of {} {unsupported}, and are not copied", some_of(allowing)));
    }
    if !limits.is_empty() {
        warnings.push(format!("Tidemark has no quotas of the kind {}", some_of(limits)));
    }
    if !standby::offers_users(client).await? {
        warnings.extend(missing_users(&access.rules, image));
    }
    Ok(access)
}

/// Names the principals with ACLs that have no password here.
fn missing_users(rules: &BTreeSet<Rule>, image: &Image) -> impl Iterator<Item = String> {
    let users = rules.iter().filter(|it| it.permission == Permission::Allow).map(|it| &*it.user);
    // A certificate subject has a `=`.
    let may_need_password = |user: &&str| ![ANY, ANONYMOUS].contains(user) && !user.contains('=');
    let missing =
        users.filter(may_need_password).filter(|it| !image.access().users.contains_key(*it));
    let (valid, invalid): (BTreeSet<_>, BTreeSet<_>) =
        missing.partition(|user| check_user_name(user).is_ok());
    let valid = (!valid.is_empty()).then(|| {
        let users = first_of(NAMED_MAX, valid);
        format!("passwords cannot be copied; `tidemark user create` those who use one: {users}")
    });
    let invalid = (!invalid.is_empty()).then(|| {
        let users = first_of(NAMED_MAX, invalid.into_iter().map(quote));
        format!("these are not valid user names here, so they need a certificate, OAuth or another name: {users}")
    });
    valid.into_iter().chain(invalid)
}

/// What `check` reports of a mirror that copies access.
pub(super) async fn inspect(
    client: &mut Client,
    image: &Image,
    mirror: &str,
) -> Result<Findings, String> {
    let source = read(client, image).await?;
    let mut findings = source.findings.clone();
    findings.warnings.extend(surprises(image, &source));
    let plan = source.plan(image, mirror, client);
    report_only_here(&plan, &Writers::default(), &mut findings);
    report_skipped(&plan, &Writers::default(), &mut findings);
    let denies_all = |it: &&Rule| {
        (it.permission, it.user.as_str(), it.resource)
            == (Permission::Deny, ANY, ResourceKind::Topic)
            && matches!(it.operation, Operation::Write | Operation::All)
    };
    let denials: Vec<_> = source.rules.iter().filter(denies_all).cloned().collect();
    if !denials.is_empty() && image.copied_access(mirror).is_none() {
        let denials = rules(&denials);
        findings.warnings.push(format!("these ACLs will deny all writes here too: {denials}"));
    }
    Ok(findings)
}

/// How access to the promoted topics will differ from that at the source.
fn surprises(image: &Image, source: &SourceAccess) -> Vec<String> {
    let mut warnings = Vec::new();
    if !source.rules.is_empty() && !image.access().enforced {
        warnings.push(
            "this cluster does not enforce ACLs, so the copied ones have no effect until `tidemark \
             cluster enforce-access`"
                .to_owned(),
        );
    }
    if source.rules.iter().any(|it| it.user == ANY && it.permission == Permission::Allow) {
        warnings.push(format!(
            "ACLs for `User:*` allow only authenticated clients here; those without a login need \
             ACLs for {ANONYMOUS}"
        ));
    }
    warnings
}

/// The users whose writes the operator wants restored, and the topics that are being promoted.
#[derive(Default)]
pub(super) struct Writers<'a> {
    pub(super) users: &'a [String],
    pub(super) topics: BTreeSet<&'a str>,
}

impl Writers<'_> {
    /// Whether they need this ACL to produce. The source may restrict those because it is fenced.
    fn need(&self, rule: &Rule) -> bool {
        self.users.contains(&rule.user)
            && (rule.resource == ResourceKind::TransactionalId || covers(rule, &self.topics))
            && matches!(rule.operation, Operation::Write | Operation::Describe)
    }
}

/// The source's changes that are not copied. Those that take a right away leave this cluster allowing more.
fn report_skipped(plan: &AccessPlan, writers: &Writers<'_>, findings: &mut Findings) {
    let warning = |all: &[&AccessChange]| {
        (!all.is_empty()).then(|| {
            format!(
                "these differences from the source are not copied, because applications that write \
                 here may depend on them: {}",
                first_of(NAMED_MAX, all.iter().copied().map(change))
            )
        })
    };
    let restricts = |it: &&AccessChange| it.restricted_rule().is_some_and(|it| !writers.need(it));
    let (restricting, others): (Vec<_>, Vec<_>) = plan.skipped.iter().partition(restricts);
    findings.warnings.extend(warning(&others));
    if let Some(warning) = warning(&restricting) {
        findings.add_local_access(warning);
    }
}

/// The ACLs and quotas that do not follow the source. `status` has them too, for a forced promotion.
fn report_only_here(plan: &AccessPlan, writers: &Writers<'_>, findings: &mut Findings) {
    let warning = |all: &[Rule]| {
        (!all.is_empty()).then(|| format!(
            "the source lacks these ACLs of this cluster, which stay in effect; remove any that were \
             revoked there: {}",
            rules(all)
        ))
    };
    let (named, others): (Vec<_>, Vec<_>) =
        plan.local_rules.iter().cloned().partition(|rule| writers.need(rule));
    findings.warnings.extend(warning(&named));
    if let Some(warning) = warning(&others) {
        findings.add_local_access(warning);
    }
    if !plan.local_quotas.is_empty() {
        findings.warnings.push(format!(
            "the source lacks or has changed these quotas of this cluster, which stay in effect; \
             remove one to have it copied: {}",
            first_of(NAMED_MAX, plan.local_quotas.iter().map(entity))
        ));
    }
}

/// Does nothing unless the mirror copies access. Returns the warnings that matter at a promotion.
pub(super) async fn copy(
    mirrors: &Mirrors,
    mirror: &str,
    client: &mut Client,
    writers: &Writers<'_>,
    findings: &mut Findings,
) -> Result<Vec<String>, String> {
    let image = mirrors.node.image();
    if !image.mirror(mirror).is_some_and(|it| inventory::is_copied(State::Acls, &it.config)) {
        return Ok(Vec::new());
    }
    let source = read(client, &image).await?;
    findings.warnings.extend_from_slice(&source.findings.warnings);
    if !source.findings.problems.is_empty() {
        findings.problems.extend(source.findings.problems);
        return Ok(Vec::new());
    }
    let plan = source.plan(&image, mirror, client);
    report_only_here(&plan, writers, findings);
    report_skipped(&plan, writers, findings);
    // The first copy has the source's existing DENY ACLs, which are no fence. A source that allows
    // nothing explicitly had no ACLs to copy before its fence.
    let is_first = image.copied_access(mirror).is_none()
        && source.rules.iter().any(|it| it.permission == Permission::Allow);
    if !plan.changes.is_empty() && !is_first {
        let has_same = async |mut client: Client| {
            let other = read(&mut client, &image).await?;
            Ok(other.rules == source.rules && other.quotas == source.quotas)
        };
        client.confirm("ACLs and quotas", has_same).await?;
    }
    for some in plan.changes.chunks(CHANGES_MAX) {
        let (mirror, changes) = (mirror.to_owned(), some.to_vec());
        let change = if is_first {
            ChangeMirror::Access { mirror, changes }
        } else {
            ChangeMirror::FollowAccess { mirror, changes, now_ms: mirrors.node.clock.wall_ms() }
        };
        let failed = |failure| format!("cannot store the source's ACLs and quotas: {failure}");
        mirrors.submit(change).await.map_err(failed)?;
    }
    Ok(surprises(&image, &source))
}

/// Makes the ACLs and quotas that equal the source's follow it from now on. After a promotion both
/// clusters have the same ones, and neither knows any more that they were copied.
pub(super) async fn adopt(
    mirrors: &Mirrors,
    name: &str,
    client: &mut Client,
) -> Result<(), String> {
    let image = mirrors.node.image();
    if image.mirror(name).is_none_or(|it| !it.config.copies_access) {
        return Ok(());
    }
    // Only the first copy takes the source's DENY ACLs for permanent ones.
    copy(mirrors, name, client, &Writers::default(), &mut Findings::default()).await?;
    let SourceAccess { rules, quotas, .. } = read(client, &image).await?;
    let quotas = quotas.into_iter().map(|(entity, quota)| AccessChange::SetQuota { entity, quota });
    let all: Vec<_> = rules.into_iter().map(AccessChange::AddRule).chain(quotas).collect();
    for some in all.chunks(CHANGES_MAX) {
        let change = ChangeMirror::AdoptAccess { mirror: name.to_owned(), changes: some.to_vec() };
        let failed = |failure| format!("cannot adopt the ACLs and quotas: {failure}");
        mirrors.submit(change).await.map_err(failed)?;
    }
    Ok(())
}

/// Stops copying access, and removes what was copied. Returns a warning about what stays.
pub(crate) async fn remove(mirrors: &Mirrors, name: &str) -> Result<Option<String>, Failure> {
    let known = mirrors.node.image().require_mirror(name)?.clone();
    let (mut config, cluster_id, now_ms) = (known.config, known.cluster_id, known.started_ms);
    config.copies_access = false;
    let mirror = || name.to_owned();
    mirrors.submit(ChangeMirror::Start { mirror: mirror(), config, cluster_id, now_ms }).await?;
    let plan = mirrors.node.image().plan_access_removal(name);
    for some in plan.changes.chunks(CHANGES_MAX) {
        mirrors.submit(ChangeMirror::Access { mirror: mirror(), changes: some.to_vec() }).await?;
    }
    Ok((!plan.skipped.is_empty()).then(|| {
        let kept = first_of(NAMED_MAX, plan.skipped.iter().map(subject));
        format!("these stay, because promoted topics may need them: {kept}")
    }))
}

/// What a promotion does about the source's restrictions of writes.
pub(super) fn describe_fences(fences: &Fences) -> impl Iterator<Item = String> {
    let changes = |all: &[Rule]| {
        let verb = |it: &Rule| if it.permission == Permission::Allow { "removed" } else { "added" };
        first_of(NAMED_MAX, all.iter().map(|it| format!("{} {}", verb(it), rule(it))))
    };
    let reverted = (!fences.reverted.is_empty()).then(|| {
        format!(
            "the promotion reverts these recent changes at the source, so that producers can write \
             here; repeat any that were meant as revocations: {}",
            changes(&fences.reverted)
        )
    });
    let kept = (!fences.kept.is_empty()).then(|| {
        format!(
            "these recent changes at the source stay in effect after the promotion; revert any that \
             were meant to fence it: {}",
            changes(&fences.kept)
        )
    });
    let denials = (!fences.denials.is_empty()).then(|| {
        format!("these ACLs deny writes after the promotion too: {}", rules(&fences.denials))
    });
    reverted.into_iter().chain(kept).chain(denials)
}

/// Such as `allow "shop" write topic "orders*"`.
fn rule(rule: &Rule) -> String {
    let permission = if rule.permission == Permission::Allow { "allow" } else { "deny" };
    let star = if rule.pattern == Pattern::Prefixed { "*" } else { "" };
    let host = if rule.host == ANY { String::new() } else { format!(" from {}", rule.host) };
    let (operation, resource) = (rule.operation.name(), rule.resource.name());
    let (user, name) = (quote(&rule.user), quote(&format!("{}{star}", rule.name)));
    format!("{permission} {user} {operation} {resource} {name}{host}")
}

fn rules(all: &[Rule]) -> String {
    first_of(NAMED_MAX, all.iter().map(rule))
}

fn entity(entity: &QuotaEntity) -> String {
    let parts = [("user", &entity.user), ("client id", &entity.client_id), ("IP", &entity.ip)];
    let part = |(kind, name): (&str, &Option<String>)| match name.as_deref()? {
        "" => Some(format!("the default {kind}")),
        name => Some(format!("{kind} {}", quote(name))),
    };
    parts.into_iter().filter_map(part).collect::<Vec<_>>().join(" with ")
}

fn subject(change: &AccessChange) -> String {
    match change {
        AccessChange::AddRule(it) | AccessChange::RemoveRule(it) => rule(it),
        AccessChange::SetQuota { entity: it, .. } => format!("the quota of {}", entity(it)),
        other => unreachable!("a plan has only ACLs and quotas, not {other:?}"),
    }
}

fn change(change: &AccessChange) -> String {
    let place = match change {
        AccessChange::AddRule(_) => " (only there)",
        AccessChange::RemoveRule(_) => " (only here)",
        _ => "",
    };
    subject(change) + place
}
