//! `tidemark user grant` and `revoke`: change a user's ACLs.

use std::{collections::BTreeSet, fmt};

use clap::Args;
use serde::Serialize;
use tidemark_client::{AccessChanges, Admin};
use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};

use super::{
    Holder, overlap,
    rights::{Rights, allow},
};
use crate::{
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Rows, Tone},
    session::Session,
};

/// Add ACLs for a user
///
/// Fails if the user's own groups or transactional IDs would overlap with those of another user, as
/// `shop-*` does with `shop-eu`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark user grant shop --produce invoices
  tidemark user grant --certificate shop.crt --produce invoices
  tidemark user grant shop --allow 'delete topic orders'")]
pub(crate) struct GrantArgs {
    #[command(flatten)]
    change: Change,
}

/// Remove ACLs from a user
///
/// Removes the ACLs that `grant` adds with the same options. Takes effect immediately, including
/// for connected clients.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark user revoke shop --produce invoices
  tidemark user revoke shop --allow 'delete topic orders'")]
pub(crate) struct RevokeArgs {
    #[command(flatten)]
    change: Change,
}

/// What the user gets or loses.
#[derive(Debug, Args)]
struct Change {
    #[command(flatten)]
    holder: Holder,

    #[command(flatten)]
    rights: Rights,

    /// A single ACL, in the form shown in authorization errors; may be repeated
    #[arg(long, value_name = "OPERATION RESOURCE NAME", value_parser = parse_allowed)]
    allow: Vec<Allowed>,
}

/// An operation on resources with a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Allowed {
    pub(super) operation: Operation,
    pub(super) resource: ResourceKind,
    /// `*` at its end stands for anything.
    pub(super) name: String,
}

/// Reads `read topic orders`, as refusals have it.
pub(crate) fn parse_allowed(text: &str) -> Result<Allowed, String> {
    let mut words = text.splitn(3, ' ');
    let operation = words.next().unwrap_or_default();
    let kind = words.next().unwrap_or_default();
    let operation = parse_operation(operation)?;
    let resource = ResourceKind::ALL.into_iter().find(|known| known.name() == kind);
    let resource = resource.ok_or_else(|| {
        let known = ResourceKind::ALL.map(ResourceKind::name).join(", ");
        format!("`{kind}` is not a resource type; use one of {known}, as in 'read topic orders'")
    })?;
    let name = match (resource, words.next()) {
        (ResourceKind::Cluster, None) => "kafka-cluster",
        (ResourceKind::Cluster, Some(_)) => {
            return Err("the cluster resource takes no name".to_owned());
        }
        (_, Some(name)) if !name.is_empty() => name,
        _ => return Err(format!("missing {kind} name; add a name, or '*' for all")),
    };
    Ok(Allowed { operation, resource, name: name.to_owned() })
}

pub(super) fn parse_operation(text: &str) -> Result<Operation, String> {
    let operation = Operation::ALL.into_iter().find(|known| known.name() == text);
    operation.ok_or_else(|| {
        let known = Operation::ALL.map(Operation::name).join(", ");
        format!("`{text}` is not an operation; use one of {known}")
    })
}

impl Allowed {
    pub(crate) fn of(rule: &Rule) -> Self {
        let star = if rule.pattern == Pattern::Prefixed { "*" } else { "" };
        Self {
            operation: rule.operation,
            resource: rule.resource,
            name: format!("{}{star}", rule.name),
        }
    }

    pub(crate) fn rule(&self, user: &str) -> Rule {
        allow(user, self.operation, self.resource, &self.name)
    }
}

/// As [`parse_allowed`] reads it.
impl fmt::Display for Allowed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.operation.name(), self.resource.name())?;
        if self.resource == ResourceKind::Cluster { Ok(()) } else { write!(out, " {}", self.name) }
    }
}

#[derive(Serialize)]
struct Granted {
    user: String,
    /// All rules for the user.
    rules: Vec<Row>,
}

#[derive(Serialize)]
pub(super) struct Row {
    /// `allow` or `deny`.
    permission: &'static str,
    operation: &'static str,
    resource: &'static str,
    /// A prefix has `*` at its end.
    name: String,
    host: String,
}

impl Row {
    pub(super) const HEADINGS: [&str; 5] = ["PERMISSION", "OPERATION", "RESOURCE", "NAME", "FROM"];

    pub(super) fn cells(&self) -> Vec<String> {
        [self.permission, self.operation, self.resource, &self.name, &self.host]
            .map(str::to_owned)
            .into()
    }
}

impl From<Rule> for Row {
    fn from(rule: Rule) -> Self {
        Self {
            permission: match rule.permission {
                Permission::Allow => "allow",
                Permission::Deny => "deny",
            },
            operation: rule.operation.name(),
            resource: rule.resource.name(),
            name: Allowed::of(&rule).name,
            host: rule.host,
        }
    }
}

impl Report for Granted {
    const SCHEMA: &'static str = "tidemark/user.rights/1";

    fn page(&self, page: &mut Page) {
        if self.rules.is_empty() {
            page.line(&format!("user {} has no ACLs", self.user), Tone::Plain);
            return;
        }
        let mut rows = Rows::new(&Row::HEADINGS);
        self.rules.iter().for_each(|row| rows.push(row.cells()));
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        let name = |row: &Row| format!("{} {} {}", row.operation, row.resource, row.name);
        self.rules.iter().map(name).collect()
    }
}

pub(super) async fn grant(session: &Session, args: GrantArgs) -> Result<Exit, CliError> {
    args.change.require_rights()?;
    let Change { holder, rights, allow } = args.change;
    let admin = session.admin().await?;
    let user = holder.principal(&admin).await?;
    let named = named(&user, &rights, &allow);
    let implied = rights.own(&user);
    overlap::refuse(&admin, &named, &implied).await?;
    let add_rules = [named, implied].concat();
    change(session, &admin, user, AccessChanges { add_rules, ..AccessChanges::default() }).await
}

pub(super) async fn revoke(session: &Session, args: RevokeArgs) -> Result<Exit, CliError> {
    args.change.require_rights()?;
    let Change { holder, rights, allow } = args.change;
    let admin = session.admin().await?;
    let user = holder.principal(&admin).await?;
    let known = admin.describe_access(Some(&user)).await?.rules;
    // A subject may be stored in several spellings, and its own groups are named after the one that was granted.
    let spellings: BTreeSet<&str> = known.iter().map(|rule| &*rule.user).chain([&*user]).collect();
    let named: Vec<_> = spellings.iter().flat_map(|user| named(user, &rights, &allow)).collect();
    let remove_rules = revoked(spellings, &rights, &named, &known);
    if remove_rules.is_empty() {
        output::note(format_args!(
            "nothing is revoked: user {user} has no such ACL; name it exactly as it is listed"
        ));
    }
    change(session, &admin, user, AccessChanges { remove_rules, ..AccessChanges::default() }).await
}

/// What a user loses that has the rules `known`.
fn revoked<'a>(
    spellings: impl IntoIterator<Item = &'a str>,
    rights: &Rights,
    named: &[Rule],
    known: &[Rule],
) -> Vec<Rule> {
    // What goes with the right to topics is revoked together with the last of them.
    let is_last = |operation| {
        let allows = |rule: &&Rule| {
            rule.resource == ResourceKind::Topic
                && rule.permission == Permission::Allow
                && [operation, Operation::All].contains(&rule.operation)
        };
        let mut topics = known.iter().filter(allows).peekable();
        topics.peek().is_some() && topics.all(|rule| named.contains(rule))
    };
    let own =
        spellings.into_iter().flat_map(|user| [rights.own(user), rights.former(user)].concat());
    let own: Vec<_> = own.filter(|rule| is_last(rule.operation)).collect();
    known.iter().filter(|rule| named.contains(rule) || own.contains(rule)).cloned().collect()
}

/// The rules that the options name.
fn named(user: &str, rights: &Rights, allow: &[Allowed]) -> Vec<Rule> {
    let mut rules = rights.named(user);
    rules.extend(allow.iter().map(|allowed| allowed.rule(user)));
    rules
}

impl Change {
    fn require_rights(&self) -> Result<(), CliError> {
        if named(&self.holder.name, &self.rights, &self.allow).is_empty() {
            return Err(CliError::usage(
                "specify an ACL: --produce, --consume, --group, --admin or --allow",
            ));
        }
        Ok(())
    }
}

async fn change(
    session: &Session,
    admin: &Admin,
    user: String,
    changes: AccessChanges,
) -> Result<Exit, CliError> {
    for outcome in admin.change_access(changes).await? {
        outcome.map_err(|failure| CliError::from_failure(&failure))?;
    }
    let rules = admin.describe_access(Some(&user)).await?.rules;
    session.output.print(&Granted { user, rules: rules.into_iter().map(Row::from).collect() })?;
    Ok(Exit::Success)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_are_read_as_refusals_write_them() {
        let allowed = parse_allowed("delete topic orders*").unwrap();
        let rule = allowed.rule("shop");
        assert_eq!((rule.operation, rule.pattern), (Operation::Delete, Pattern::Prefixed));
        assert_eq!((rule.name.as_str(), rule.user.as_str()), ("orders", "shop"));
        let each = parse_allowed("read group *").unwrap().rule("shop");
        assert_eq!((each.pattern, each.name.as_str()), (Pattern::Literal, "*"));
        assert_eq!(parse_allowed("alter cluster").unwrap().name, "kafka-cluster");
        for wrong in ["", "eat topic orders", "read pizza orders", "read topic", "alter cluster x"]
        {
            assert!(parse_allowed(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn groups_of_a_users_own_name_go_with_its_last_topic() {
        let consume = |topic: &str| Rights { consume: vec![topic.to_owned()], ..Rights::default() };
        let (prices, orders) = (consume("prices"), consume("orders"));
        // Users of the first version have one rule for all groups that begin with their name.
        let former = [orders.named("shop"), orders.former("shop")].concat();
        let known = [prices.rules("shop"), former].concat();
        let revoke = |rights: &Rights, known: &[Rule]| {
            let revoked = revoked(["shop"], rights, &rights.named("shop"), known);
            known.iter().filter(|rule| !revoked.contains(rule)).cloned().collect::<Vec<_>>()
        };
        let left = revoke(&prices, &known);
        assert_eq!(left.len(), known.len() - 1);
        assert_eq!(revoke(&orders, &left), []);
        // Only what exists is revoked, and the groups stay with any right to read a topic.
        assert_eq!(revoked(["shop"], &orders, &orders.named("shop"), &orders.own("shop")), []);
        let all = parse_allowed("all topic prices").unwrap().rule("shop");
        let with_all = [orders.rules("shop"), vec![all.clone()]].concat();
        assert_eq!(revoke(&orders, &with_all), [orders.own("shop"), vec![all]].concat());
        // Named, it is taken away in any case.
        let group = Rights { group: vec!["shop".to_owned()], ..Rights::default() };
        assert_eq!(revoke(&group, &known).len(), known.len() - 1);
    }
}
