//! Copies a source's ACLs and quotas, and describes what a promotion leaves in effect.

mod compare;
mod names;

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{
    AccessChange, ChangeMirror, Fences, Image,
    access::{ANY, CHANGES_MAX, check_user_name},
    mirror_facts::covers,
    names::quote,
};
use tidemark_mirror_core::{
    kafka::{DescribeAcls, DescribeQuotas, ListUsers, Refusable, code},
    rights::Right,
    verdict::{Finding, Kind},
};
use tidemark_node::inventory::State;
use tidemark_protocol::{
    Failure, TimestampMs,
    messages::{
        ANONYMOUS, MirrorConfig, Operation, Permission, Quota, QuotaEntity, ResourceKind,
        RestoredWrites, Rule,
    },
};

pub(super) use self::compare::Writers;
use self::names::NAMED_MAX;
use crate::{
    Mirrors, client::Client, connection::error_name, first_of, inventory, some_of, source::Source,
    standby,
};

/// The source's ACLs and quotas, as far as this cluster supports them.
#[derive(Default)]
struct SourceAccess {
    rules: BTreeSet<Rule>,
    quotas: BTreeMap<QuotaEntity, Quota>,
    /// The principals of DENY ACLs that this cluster does not support. While there are any, no ACL
    /// is copied.
    unsupported_denials: BTreeSet<String>,
    /// Findings about the other ACLs and quotas that this cluster does not support.
    findings: Vec<Finding>,
}

const UNSUPPORTED: &str =
    "name a principal type, resource or operation that Tidemark does not have";

async fn read(client: &mut Client, image: &Image) -> Result<SourceAccess, String> {
    let hint = |why| {
        format!("{why}; the source's user needs `Describe` and `DescribeConfigs` on the cluster")
    };
    let acls = client.call_any(DescribeAcls).await;
    let quotas = client.call_optional(DescribeQuotas).await;
    for (right, error) in [
        (Right::DescribeCluster, acls.as_ref().err()),
        (Right::DescribeClusterConfigs, quotas.as_ref().err()),
    ] {
        if error.is_some_and(|why| why.contains(&error_name(code::CLUSTER_AUTHORIZATION_FAILED))) {
            client.missing_rights.add(right, "");
        }
    }
    let acls = acls.map_err(hint)?;
    let quotas = quotas.map_err(hint)?;
    let mut access = SourceAccess::default();
    if quotas.is_none() {
        let warning = "the source does not support DescribeClientQuotas, so quotas are not copied";
        access.findings.push(Kind::Caveat.of_mirror(warning));
        // Adding this cluster's quotas keeps those that were copied earlier.
        access.quotas.extend(image.access().quotas.iter().map(|(it, quota)| (it.clone(), *quota)));
    }
    let mut allowing = BTreeSet::new();
    let mut limits = BTreeSet::new();
    for acl in acls {
        match acl.rule().filter(|rule| AccessChange::AddRule(rule.clone()).is_valid()) {
            Some(rule) => access.rules.insert(rule),
            None if acl.is_allowing() => allowing.insert(quote(&acl.principal)),
            None => access.unsupported_denials.insert(quote(&acl.principal)),
        };
    }
    for one in quotas.unwrap_or_default() {
        limits.extend(one.unsupported.iter().map(|name| quote(name)));
        let change = AccessChange::SetQuota { entity: one.entity.clone(), quota: one.quota };
        if one.quota != Quota::default() && change.is_valid() {
            access.quotas.insert(one.entity, one.quota);
        }
    }
    if !allowing.is_empty() {
        let text = format!("ACLs of {} {UNSUPPORTED}, and are not copied", some_of(allowing));
        access.findings.push(Kind::Caveat.of_mirror(text));
    }
    if !limits.is_empty() {
        let text = format!("Tidemark has no quotas of the kind {}", some_of(limits));
        access.findings.push(Kind::Caveat.of_mirror(text));
    }
    Ok(access)
}

/// Names those of the source's principals that have no password here.
fn missing_users(principals: &BTreeSet<String>, image: &Image) -> impl Iterator<Item = Finding> {
    // A certificate subject has a `=`.
    let may_need_password = |user: &&str| ![ANY, ANONYMOUS].contains(user) && !user.contains('=');
    let users = principals.iter().map(String::as_str).filter(may_need_password);
    let missing = users.filter(|it| !image.access().users.contains_key(*it));
    let (valid, invalid): (BTreeSet<_>, BTreeSet<_>) =
        missing.partition(|user| check_user_name(user).is_ok());
    let valid = (!valid.is_empty()).then(|| {
        format!(
            "passwords cannot be copied without a Tidemark source and verified TLS; `tidemark user \
             create` those who use one: {}",
            first_of(NAMED_MAX, valid)
        )
    });
    let invalid = (!invalid.is_empty()).then(|| {
        let users = first_of(NAMED_MAX, invalid.into_iter().map(quote));
        format!("these are not valid user names here, so they need a certificate, OAuth or another name: {users}")
    });
    valid.into_iter().chain(invalid).map(|text| Kind::Caveat.of_mirror(text))
}

/// How access to the promoted topics will differ from that at the source.
fn surprises(image: &Image, mirror: &str, source: &SourceAccess) -> Vec<Finding> {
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
    let denies_all = |rule: &&Rule| {
        (rule.permission, rule.user.as_str(), rule.resource)
            == (Permission::Deny, ANY, ResourceKind::Topic)
            && matches!(rule.operation, Operation::Write | Operation::All)
    };
    let denials: Vec<_> = source.rules.iter().filter(denies_all).cloned().collect();
    if !denials.is_empty() && image.copied_access(mirror).is_none() {
        warnings
            .push(format!("these ACLs will deny all writes here too: {}", names::rules(&denials)));
    }
    warnings.into_iter().map(|text| Kind::Caveat.of_mirror(text)).collect()
}

/// What an inspection of access is for.
pub(super) struct Purpose<'a> {
    pub(super) mirror: &'a str,
    pub(super) config: &'a MirrorConfig,
    pub(super) writers: Writers<'a>,
    /// Whether the topics are adopted, so that access is compared even if it is not copied.
    pub(super) is_adopted: bool,
    /// Whether the inspection is for an operator's command, which reports more than `status` shows.
    pub(super) is_command: bool,
}

/// How the ACLs and quotas differ from the source's.
#[derive(Default)]
pub(super) struct Inspection {
    pub(super) findings: Vec<Finding>,
    /// The changes that make the ACLs and quotas follow the source.
    changes: Vec<ChangeMirror>,
    /// The access that a majority of the source's brokers must confirm before the changes are
    /// stored.
    unconfirmed: Option<SourceAccess>,
}

/// Compares the ACLs and quotas with the source's, and changes nothing.
pub(super) async fn inspect(
    client: &mut Client,
    image: &Image,
    purpose: &Purpose<'_>,
) -> Result<Inspection, String> {
    let Purpose { mirror, config, writers, is_adopted, is_command } = purpose;
    if !inventory::is_copied(State::Acls, config) {
        let findings =
            if *is_adopted { compare_only(client, image, purpose).await } else { Vec::new() };
        return Ok(Inspection { findings, ..Inspection::default() });
    }
    let source = read(client, image).await?;
    let mut findings = source.findings.clone();
    if !standby::offers_users(client).await? {
        let allowing = source.rules.iter().filter(|it| it.permission == Permission::Allow);
        let mut principals: BTreeSet<_> = allowing.map(|it| it.user.clone()).collect();
        if *is_command {
            let listed = client.call_optional(Refusable::new(ListUsers)).await?;
            principals.extend(listed.into_iter().flatten().flatten());
        }
        findings.extend(missing_users(&principals, image));
    }
    if *is_command {
        findings.extend(surprises(image, mirror, &source));
    }
    if !source.unsupported_denials.is_empty() {
        findings.push(Kind::Uncopyable.of_mirror(format!(
            "DENY ACLs of {} {UNSUPPORTED}; replace them at the source, or do without --access",
            some_of(&source.unsupported_denials)
        )));
        return Ok(Inspection { findings, ..Inspection::default() });
    }
    // The topics of the command are copies, or become ones.
    let has_moved =
        |topic: &str| client.cluster.topics.contains_key(topic) && !writers.topics.contains(topic);
    let plan = image.plan_access(mirror, (&source.rules, &source.quotas), has_moved);
    findings.extend(compare::differences(&plan, true, writers));
    // The first copy has the source's existing DENY ACLs, which are no fence. A source that allows
    // nothing explicitly had no ACLs to copy before its fence.
    let is_first = image.copied_access(mirror).is_none()
        && source.rules.iter().any(|rule| rule.permission == Permission::Allow);
    let change = |some: &[AccessChange]| {
        let mirror = (*mirror).to_owned();
        let changes = some.to_vec();
        if is_first {
            ChangeMirror::Access { mirror, changes }
        } else {
            ChangeMirror::FollowAccess { mirror, changes, now_ms: client.node.clock.wall_ms() }
        }
    };
    let changes: Vec<_> = plan.changes.chunks(CHANGES_MAX).map(change).collect();
    let unconfirmed = (!changes.is_empty() && !is_first).then_some(source);
    Ok(Inspection { findings, changes, unconfirmed })
}

/// For a mirror that does not copy access.
async fn compare_only(client: &mut Client, image: &Image, purpose: &Purpose<'_>) -> Vec<Finding> {
    let uncompared = |why| {
        Kind::LocalAccess.of_mirror(format!("the ACLs cannot be compared with the source's: {why}"))
    };
    let source = match read(client, image).await {
        Ok(source) => source,
        Err(why) => return vec![uncompared(why)],
    };
    let mut plan = image.plan_access(purpose.mirror, (&source.rules, &source.quotas), |_| false);
    // A rule that was revoked here too is no difference.
    let rules = &image.access().rules;
    plan.changes.retain(|it| !matches!(it, AccessChange::RemoveRule(it) if !rules.contains(it)));
    let mut findings = compare::differences(&plan, false, &purpose.writers);
    if !source.unsupported_denials.is_empty() {
        let who = some_of(source.unsupported_denials);
        findings.push(uncompared(format!("DENY ACLs of {who} {UNSUPPORTED}")));
    }
    findings
}

impl Inspection {
    /// Makes the ACLs and quotas follow the source.
    pub(super) async fn store(&self, mirrors: &Mirrors, client: &mut Client) -> Result<(), String> {
        if let Some(source) = &self.unconfirmed {
            let image = mirrors.node.image();
            let has_same = async |mut client: Client| {
                let other = read(&mut client, &image).await?;
                Ok(other.rules == source.rules && other.quotas == source.quotas)
            };
            client.confirm("ACLs and quotas", has_same).await?;
        }
        for change in &self.changes {
            let failed = |failure| format!("cannot store the source's ACLs and quotas: {failure}");
            mirrors.submit(change.clone()).await.map_err(failed)?;
        }
        Ok(())
    }

    /// The metadata as it would be after [`Self::store`], for a dry run.
    pub(super) fn preview(&self, image: &Image) -> Image {
        // A mirror that does not exist yet has no restrictions to revert.
        let apply = |image: Image, change| image.with_mirror_change(change).unwrap_or(image);
        self.changes.iter().fold(image.clone(), apply)
    }
}

/// One of the supervisor's rounds. It does nothing unless the mirror copies access.
pub(super) async fn follow(
    mirrors: &Mirrors,
    mirror: &str,
    client: &mut Client,
) -> Result<Vec<Finding>, String> {
    let image = mirrors.node.image();
    let writers = Writers::default();
    let config = &image.require_mirror(mirror).map_err(|failure| failure.message)?.config;
    let purpose = Purpose { mirror, config, writers, is_adopted: false, is_command: false };
    let inspection = inspect(client, &image, &purpose).await?;
    inspection.store(mirrors, client).await?;
    Ok(inspection.findings)
}

/// The source's recent restrictions of writes to these topics, and what their promotion does about them.
pub(super) fn restrictions(
    image: &Image,
    mirror: &str,
    topics: &BTreeSet<&str>,
    choice: &RestoredWrites,
    now_ms: TimestampMs,
) -> (Fences, Vec<Finding>) {
    let fences = image.restrictions(mirror, topics, choice.users(), now_ms);
    let may_write = |user: &str| {
        image.access().rules.iter().any(|rule| {
            (rule.permission, rule.user.as_str()) == (Permission::Allow, user)
                && matches!(rule.operation, Operation::Write | Operation::All)
                && covers(&rule, topics)
        })
    };
    let findings = compare::restrictions(&fences, choice, topics, may_write);
    (fences, findings)
}

/// Whether the copies would be open to everybody, although the source's topics may not be.
pub(super) async fn exposure(
    client: &mut Client,
    image: &Image,
) -> Result<Option<Finding>, String> {
    if image.access().enforced {
        return Ok(None);
    }
    let protection = if Source::read(&client.node, &client.origin.name).await?.has_login() {
        "has a login"
    } else {
        match client.call_optional(Refusable::new(DescribeAcls)).await {
            Ok(Some(Ok(acls))) if !acls.is_empty() => "has ACLs",
            Ok(Some(Err(code::CLUSTER_AUTHORIZATION_FAILED))) => "has ACLs",
            Ok(None | Some(Ok(_))) => return Ok(None),
            Ok(Some(Err(_))) | Err(_) => "does not tell whether it has ACLs",
        }
    };
    Ok(Some(Kind::OpenCluster.of_mirror(format!(
        "the source {protection}, but this cluster enforces no ACLs, so everybody who reaches it can read \
         the copies"
    ))))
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
    follow(mirrors, name, client).await?;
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
    let mut config = known.config;
    let cluster_id = known.cluster_id;
    let now_ms = known.started_ms;
    config.copies_access = false;
    let mirror = || name.to_owned();
    mirrors.submit(ChangeMirror::Start { mirror: mirror(), config, cluster_id, now_ms }).await?;
    let plan = mirrors.node.image().plan_access_removal(name);
    for some in plan.changes.chunks(CHANGES_MAX) {
        mirrors.submit(ChangeMirror::Access { mirror: mirror(), changes: some.to_vec() }).await?;
    }
    Ok((!plan.skipped.is_empty()).then(|| {
        let kept = first_of(NAMED_MAX, plan.skipped.iter().map(names::subject));
        format!("these stay, because promoted topics may need them: {kept}")
    }))
}
