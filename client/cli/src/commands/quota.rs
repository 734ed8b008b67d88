//! `tidemark quota`: limit the rate at which clients produce and fetch.

use clap::{Args, Subcommand};
use serde::Serialize;
use tidemark_client::{AccessChanges, Admin};
use tidemark_formats::units;
use tidemark_protocol::messages::{Quota, QuotaEntity};

use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows},
        quantity::{parse_bytes, parse_count},
    },
    session::Session,
};

/// In a name: each that has no quota of its own.
const EACH: &str = "*";

#[derive(Debug, Args)]
pub(crate) struct QuotaArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List all quotas
    #[command(visible_alias = "ls")]
    List,
    /// Set a client's rate limits, which apply per broker
    ///
    /// A client that exceeds its quota is throttled, which it sees as backpressure; no data is
    /// lost. Limits that you do not specify are unchanged.
    #[command(after_help = "\
Examples:
  tidemark quota set --client-id reports --consume 10MiB
  tidemark quota set --user '*' --produce 5MiB --consume 20MiB
  tidemark quota set --ip 10.0.0.7 --connections 5")]
    Set {
        #[command(flatten)]
        client: Entity,
        /// Produce rate, in bytes per second (`producer_byte_rate`)
        #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
        produce: Option<u64>,
        /// Consume rate, in bytes per second (`consumer_byte_rate`)
        #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
        consume: Option<u64>,
        /// New connections per second (`connection_creation_rate`); only with --ip
        #[arg(long, value_name = "COUNT", value_parser = parse_count)]
        connections: Option<u64>,
    },
    /// Remove a quota
    #[command(after_help = "\
Examples:
  tidemark quota delete --client-id reports")]
    Delete {
        #[command(flatten)]
        client: Entity,
    },
}

/// Whom a quota is for.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct Entity {
    /// A user, or '*' for the default of users without their own quota
    #[arg(long)]
    user: Option<String>,
    /// A Kafka `client.id`, or '*'. Tidemark's own client sends none with its records, so limit its user
    #[arg(long)]
    client_id: Option<String>,
    /// An IP address, or '*'
    #[arg(long, conflicts_with_all = ["user", "client_id"])]
    ip: Option<String>,
}

impl Entity {
    fn entity(self) -> QuotaEntity {
        entity([self.user, self.client_id, self.ip])
    }
}

/// The entity with this user, client id and IP address, as people write them.
pub(crate) fn entity(names: [Option<String>; 3]) -> QuotaEntity {
    let stored = |name: String| if name == EACH { String::new() } else { name };
    let [user, client_id, ip] = names.map(|name| name.map(stored));
    QuotaEntity { user, client_id, ip }
}

/// The inverse of [`entity`].
pub(crate) fn names(entity: QuotaEntity) -> [Option<String>; 3] {
    let written = |name: String| if name.is_empty() { EACH.to_owned() } else { name };
    [entity.user, entity.client_id, entity.ip].map(|name| name.map(written))
}

#[derive(Serialize)]
pub(crate) struct Quotas {
    quotas: Vec<Row>,
}

impl Quotas {
    pub(crate) fn new(quotas: impl IntoIterator<Item = (QuotaEntity, Quota)>) -> Self {
        Self { quotas: quotas.into_iter().map(Row::of).collect() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.quotas.is_empty()
    }
}

/// `*` stands for each without a quota of its own. Rates are per second and broker.
#[derive(Serialize)]
struct Row {
    user: Option<String>,
    client_id: Option<String>,
    ip: Option<String>,
    producer_byte_rate: Option<u64>,
    consumer_byte_rate: Option<u64>,
    connection_creation_rate: Option<u64>,
}

impl Row {
    fn of((entity, quota): (QuotaEntity, Quota)) -> Self {
        let [user, client_id, ip] = names(entity);
        Self {
            user,
            client_id,
            ip,
            producer_byte_rate: quota.producer_byte_rate,
            consumer_byte_rate: quota.consumer_byte_rate,
            connection_creation_rate: quota.connection_creation_rate,
        }
    }
}

impl Report for Quotas {
    const SCHEMA: &'static str = "tidemark/quota.list/1";

    fn page(&self, page: &mut Page) {
        let mut rows =
            Rows::new(&["USER", "CLIENT ID", "IP", ">PRODUCE/S", ">CONSUME/S", ">CONNECTIONS/S"]);
        let name = |name: &Option<String>| name.clone().unwrap_or_else(|| "-".to_owned());
        for row in &self.quotas {
            rows.push(vec![
                name(&row.user),
                name(&row.client_id),
                name(&row.ip),
                name(&row.producer_byte_rate.map(units::size)),
                name(&row.consumer_byte_rate.map(units::size)),
                name(&row.connection_creation_rate.map(|rate| rate.to_string())),
            ]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        let name = |row: &Row| {
            let parts = [&row.user, &row.client_id, &row.ip];
            parts.into_iter().flatten().cloned().collect::<Vec<_>>().join("/")
        };
        self.quotas.iter().map(name).collect()
    }
}

/// The quota of an entity. The broker matches the user, whose certificate subject may be stored in another spelling.
async fn stored(admin: &Admin, entity: &QuotaEntity) -> Result<Option<Quota>, CliError> {
    let mut known = admin.describe_access(entity.user.as_deref()).await?.quotas;
    known.retain(|(known, _)| {
        (known.user.is_some(), &known.client_id, &known.ip)
            == (entity.user.is_some(), &entity.client_id, &entity.ip)
    });
    let exact = known.iter().find(|(known, _)| known == entity);
    Ok(exact.or(known.first()).map(|(_, quota)| *quota))
}

pub(crate) async fn run(session: &Session, args: QuotaArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let changed = match args.verb {
        Verb::List => {
            session.output.print(&Quotas::new(admin.describe_access(None).await?.quotas))?;
            return Ok(Exit::Success);
        }
        Verb::Set { produce: None, consume: None, connections: None, .. } => {
            return Err(CliError::usage("specify a limit: --produce, --consume or --connections"));
        }
        Verb::Set { client, produce, consume, connections } => {
            let entity = client.entity();
            let before = stored(&admin, &entity).await?.unwrap_or_default();
            let quota = Quota {
                producer_byte_rate: produce.or(before.producer_byte_rate),
                consumer_byte_rate: consume.or(before.consumer_byte_rate),
                connection_creation_rate: connections.or(before.connection_creation_rate),
            };
            (entity, quota)
        }
        Verb::Delete { client } => {
            let entity = client.entity();
            if stored(&admin, &entity).await?.is_none() {
                let message = "there is no such quota; `tidemark quota list` shows all";
                return Err(CliError::new(Exit::NotFound, message));
            }
            (entity, Quota::default())
        }
    };
    let changes = AccessChanges { set_quotas: vec![changed.clone()], ..AccessChanges::default() };
    for outcome in admin.change_access(changes).await? {
        outcome.map_err(|failure| CliError::from_failure(&failure))?;
    }
    let quotas = Some(changed).filter(|(_, quota)| *quota != Quota::default());
    session.output.print(&Quotas::new(quotas))?;
    Ok(Exit::Success)
}
