//! Restores quotas, users and ACLs. Those that this cluster has already are kept.

use std::collections::BTreeMap;

use serde::Serialize;
use tidemark_bucket::Catalog;
use tidemark_controller::{
    AccessChange, Command,
    access::{CHANGES_MAX, User},
};
use tidemark_node::Node;
use tidemark_protocol::{
    ErrorCode, Failure, messagepack,
    messages::{Operation, RestoreRequest},
};
use tidemark_security::access::CLUSTER;

use super::{Restore, receipts::Items};

const ENFORCEMENT: &str = "enforcement";

/// Refuses to give everyone the records that another cluster has protected with ACLs.
pub(super) fn refuse_open(
    node: &Node,
    source_id: &str,
    catalog: &Catalog,
    request: &RestoreRequest,
) -> Result<(), Failure> {
    let is_exposed = catalog.are_acls_enforced && !node.image().access().enforced;
    if !is_exposed || request.allows_open || source_id == node.cluster_id {
        return Ok(());
    }
    let message = format!(
        "cluster {source_id} enforced its ACLs, but this one lets everyone read and change the restored topics; \
         start its nodes with `security_dir`, or add --allow-open"
    );
    Err(Failure::new(ErrorCode::WrongCluster, message))
}

fn item(kind: &str, name: &impl Serialize) -> String {
    format!("{kind} {}", serde_json::to_string(name).expect("plain data encodes as JSON"))
}

async fn apply(restore: &Restore<'_>, changes: Vec<AccessChange>) -> Result<u64, Failure> {
    for some in changes.chunks(CHANGES_MAX) {
        let command = Command::ChangeAccess { changes: some.to_vec() };
        restore.broker.change_metadata(command, restore.request.timeout_ms).await?;
    }
    Ok(changes.len() as u64)
}

pub(super) async fn quotas(restore: &Restore<'_>, items: &mut Items<'_>) -> Result<u64, Failure> {
    let (image, mut changes) = (restore.broker.image(), Vec::new());
    for (entity, quota) in restore.catalog.quotas.iter().cloned() {
        if items.take(item("quota", &entity)) && image.access().quotas.get(&entity).is_none() {
            changes.push(AccessChange::SetQuota { entity, quota });
        }
    }
    apply(restore, changes).await
}

/// Returns the number of users that were created, and the names of those that could not be.
pub(super) async fn users(
    restore: &Restore<'_>,
    items: &mut Items<'_>,
) -> Result<(u64, Vec<String>), Failure> {
    let image = restore.broker.image();
    let due = restore.catalog.users.iter().filter(|name| items.is_due(&item("user", name)));
    let (mut done, absent): (Vec<_>, Vec<_>) =
        due.partition(|it| image.access().users.contains_key(*it));
    let mut saved = if absent.is_empty() { BTreeMap::new() } else { credentials(restore)? };
    let (mut changes, mut count, mut missing) = (Vec::new(), 0, Vec::new());
    for name in absent {
        let Some(User { verifiers }) = saved.remove(name) else {
            missing.push(name.clone());
            continue;
        };
        let set = |verifier| AccessChange::SetVerifier { user: name.clone(), verifier };
        changes.extend(verifiers.into_iter().map(set));
        done.push(name);
        count += 1;
    }
    apply(restore, changes).await?;
    for name in done {
        items.add(item("user", name));
    }
    Ok((count, missing))
}

fn credentials(restore: &Restore<'_>) -> Result<BTreeMap<String, User>, Failure> {
    let Some(encrypted) = &restore.catalog.credentials else { return Ok(BTreeMap::new()) };
    let key = restore.broker.bucket.as_ref().and_then(|handle| handle.key());
    let plain = key.and_then(|key| key.decrypt(restore.cluster_id, encrypted));
    if let Some(users) = plain.and_then(|plain| messagepack::decode(&plain, plain.len()).ok()) {
        return Ok(users);
    }
    let why = if key.is_some() {
        "they are encrypted with another key"
    } else {
        "they are encrypted, and this node has no key"
    };
    let cure = "start the nodes with the source's `bucket_key_file`, and run the restore again";
    // A client that reports no shortfalls does report the missing users.
    if restore.request.accepts_shortfalls {
        restore.report.refused("cannot restore the users' passwords", format!("{why}; {cure}"))?;
    }
    Ok(BTreeMap::new())
}

/// Enforces them if the source did, all its users can log in, and the caller is not locked out.
pub(super) async fn acls(
    restore: &Restore<'_>,
    items: &mut Items<'_>,
    missing_users: &[String],
) -> Result<u64, Failure> {
    let Restore { broker, catalog, report, .. } = restore;
    let rules = catalog.acls.iter().filter(|rule| items.take(item("acl", rule)));
    let count = apply(restore, rules.cloned().map(AccessChange::AddRule).collect()).await?;
    let image = broker.image();
    if image.access().enforced {
        items.add(ENFORCEMENT.to_owned());
    }
    if !catalog.are_acls_enforced || image.access().enforced || !items.is_due(ENFORCEMENT) {
        return Ok(count);
    }
    let obstacle = if catalog.credentials.is_none() || !missing_users.is_empty() {
        "the users' passwords were not restored"
    } else if !broker.caller().may(image.access(), Operation::Alter, CLUSTER) {
        "they would lock you out"
    } else {
        items.add(ENFORCEMENT.to_owned());
        return apply(restore, vec![AccessChange::Enforce(true)]).await.map(|_| count);
    };
    report.warn(format!(
        "the source enforced its ACLs, but this cluster does not, because {obstacle}; see `tidemark \
         cluster enforce-access`"
    ));
    Ok(count)
}
