//! `tidemark access` and `tidemark cluster enforce-access`: list requests that no ACL allows, and
//! turn ACL enforcement on or off.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use clap::Args;
use serde::Serialize;
use tidemark_client::{AccessChanges, Admin};
use tidemark_protocol::{
    BrokerId, TimestampMs,
    messages::{AccessRefusal, Operation, Permission, ResourceKind, Rule, SettingValue},
};

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows, Tone},
        quantity,
    },
    session::{self, Session},
};

/// What was wanted within this time counts as still in use.
const RECENT: Duration = Duration::from_hours(1);

/// Show requests that no ACL allows
///
/// These requests succeed until you run `tidemark cluster enforce-access`, so you can see which
/// clients enforcement would break. Each broker keeps the latest 1,000 since it started. `tidemark
/// user describe` lists the ACLs, and `tidemark user can` checks a single permission.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark access
  tidemark access -o json")]
pub(crate) struct AccessArgs {}

/// Enforce ACLs: deny every request that no ACL allows
///
/// Changes nothing if a request from the last hour would be denied, or if a node has no
/// certificate. Without certificates, anyone who can reach a node's port can act as a node and
/// bypass the ACLs.
#[derive(Debug, Args)]
#[command(
    visible_alias = "enforce-acls",
    after_help = "\
Examples:
  tidemark cluster enforce-access
  tidemark cluster enforce-access --off"
)]
pub(crate) struct EnforceArgs {
    /// Stop enforcing ACLs and allow every request; health then fails unless the nodes have
    /// `security_transition = "open"`
    #[arg(long, conflicts_with = "anyway")]
    off: bool,

    /// Enforce even if active clients will be denied, or nodes have no certificates
    #[arg(long)]
    anyway: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Access {
    /// Whether brokers refuse what no rule allows.
    enforced: bool,
    refusals: Vec<Row>,
    /// Brokers that have not answered.
    silent_brokers: Vec<BrokerId>,
}

/// Something that no rule allows.
#[derive(Serialize)]
struct Row {
    /// `ANONYMOUS`: the client had not logged in.
    user: String,
    operation: &'static str,
    resource: &'static str,
    name: String,
    count: u64,
    /// The client's address, the last time.
    host: String,
    last_ms: TimestampMs,
}

impl Row {
    fn of(refusal: AccessRefusal) -> Self {
        Self {
            user: refusal.user,
            operation: refusal.operation.name(),
            resource: refusal.resource.name(),
            name: refusal.name,
            count: refusal.count,
            host: refusal.host,
            last_ms: refusal.last_ms,
        }
    }
}

impl Report for Access {
    const SCHEMA: &'static str = "tidemark/cluster.access/1";

    fn page(&self, page: &mut Page) {
        let state = match (self.enforced, self.refusals.is_empty()) {
            (true, _) => "ACLs are enforced",
            (false, true) => "ACLs are not enforced; no request so far would have been denied",
            (false, false) => "ACLs are not enforced; these requests succeeded but would be denied",
        };
        page.line(state, Tone::Plain);
        if !self.silent_brokers.is_empty() {
            let silent: Vec<_> = self.silent_brokers.iter().map(ToString::to_string).collect();
            page.line(&format!("no response from broker {}", silent.join(", ")), Tone::Bad);
        }
        if self.refusals.is_empty() {
            return;
        }
        let now_ms = session::now_ms();
        let mut rows =
            Rows::new(&["USER", "OPERATION", "RESOURCE", "NAME", ">TIMES", "LAST", "FROM"]);
        for row in &self.refusals {
            rows.push(vec![
                row.user.clone(),
                row.operation.to_owned(),
                row.resource.to_owned(),
                row.name.clone(),
                quantity::count(row.count),
                quantity::ago(row.last_ms, now_ms),
                row.host.clone(),
            ]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        let name =
            |row: &Row| format!("{} {} {} {}", row.user, row.operation, row.resource, row.name);
        self.refusals.iter().map(name).collect()
    }
}

pub(crate) async fn show(session: &Session, _args: &AccessArgs) -> Result<Exit, CliError> {
    let access = ask(&session.admin().await?).await?;
    session.output.print(&access)?;
    Ok(if access.silent_brokers.is_empty() { Exit::Success } else { Exit::Partial })
}

/// Asks all brokers, since each knows its own clients.
async fn ask(admin: &Admin) -> Result<Access, CliError> {
    let enforced = admin.describe_access(None).await?.enforced;
    let (mut refusals, mut silent_brokers) = (BTreeMap::<_, AccessRefusal>::new(), Vec::new());
    for (broker, answer) in admin.describe_refusals().await? {
        let Ok(answer) = answer else {
            silent_brokers.push(broker);
            continue;
        };
        for one in answer {
            let key = (one.user.clone(), one.resource, one.name.clone(), one.operation);
            let count = refusals.get(&key).map_or(0, |known| known.count) + one.count;
            let known = refusals.entry(key).or_insert_with(|| one.clone());
            if one.last_ms > known.last_ms {
                *known = one;
            }
            known.count = count;
        }
    }
    let refusals = refusals.into_values().map(Row::of).collect();
    Ok(Access { enforced, refusals, silent_brokers })
}

pub(super) async fn enforce(session: &Session, args: EnforceArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let access = ask(&admin).await?;
    let enforced = !args.off;
    if enforced && !args.anyway {
        refuse_early(&access)?;
        refuse_without_certificates(&admin).await?;
    }
    if access.enforced != enforced && !args.consent.dry_run {
        let text = if enforced {
            let masters = masters(&admin.describe_access(None).await?.rules);
            format!("Enforce ACLs now? Only these will be able to alter the cluster: {masters}")
        } else {
            "Stop enforcing ACLs, and allow every request from every client?".to_owned()
        };
        args.consent.obtain(&Question::new(session, &admin, text))?;
        let changes = AccessChanges { enforced: Some(enforced), ..AccessChanges::default() };
        for outcome in admin.change_access(changes).await? {
            outcome.map_err(|failure| CliError::from_failure(&failure))?;
        }
    }
    let enforced = if args.consent.dry_run { access.enforced } else { enforced };
    session.output.print(&Access { enforced, ..access })?;
    Ok(Exit::Success)
}

/// Refuses to enforce rules that protect from mistakes only.
async fn refuse_without_certificates(admin: &Admin) -> Result<(), CliError> {
    let brokers = admin.metadata(Some(Vec::new())).await?.brokers;
    let asked = brokers.iter().map(|broker| admin.describe_broker(Some(broker.id), true));
    for broker in futures_util::future::try_join_all(asked).await? {
        let has =
            |setting: &SettingValue| setting.name == "security_dir" && !setting.value.is_empty();
        if !broker.settings.iter().any(has) {
            let message = format!(
                "broker {} has no certificate, so anyone who can reach its port can act as a \
                 node and change the ACLs",
                broker.id
            );
            let error = CliError::new(Exit::Conflict, message);
            return Err(error.with_hint(
                "set `security_dir` on every node first; --anyway enforces ACLs regardless, \
                 which guards only against mistakes",
            ));
        }
    }
    Ok(())
}

/// Whom the rules let change the rules. While they were not enforced, each client could add itself.
fn masters(rules: &[Rule]) -> String {
    let may = |rule: &&Rule| {
        rule.resource == ResourceKind::Cluster
            && rule.permission == Permission::Allow
            && matches!(rule.operation, Operation::All | Operation::Alter)
    };
    let users = rules.iter().filter(may).map(|rule| rule.user.as_str());
    let mut named = vec!["holders of `cluster.pem`"];
    named.extend(users.collect::<BTreeSet<_>>());
    named.join(", ")
}

/// Refuses to enforce rules that would stop clients at work.
fn refuse_early(access: &Access) -> Result<(), CliError> {
    let conflict = |message: String| CliError::new(Exit::Conflict, message);
    if let Some(broker) = access.silent_brokers.first() {
        let message = format!("broker {broker} did not report which requests it would deny");
        return Err(conflict(message).with_hint("--anyway enforces ACLs regardless"));
    }
    let since_ms =
        session::now_ms().saturating_sub(TimestampMs::try_from(RECENT.as_millis()).unwrap_or(0));
    let stopped = access.refusals.iter().filter(|row| row.last_ms >= since_ms).count();
    if stopped == 0 || access.enforced {
        return Ok(());
    }
    let message =
        format!("clients made {stopped} kinds of request in the last hour that no ACL allows");
    Err(conflict(message).with_hint(
        "`tidemark access` lists them; allow them with `tidemark user grant`, or pass \
         --anyway to deny them",
    ))
}
