//! `tidemark broker list`: one line for each broker.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde::Serialize;
use tidemark_protocol::{BrokerEpoch, BrokerId, messages::MetadataResponse};

use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Report, Rows, Tone},
    placement,
    session::Session,
};

/// How long a broker has to show that it is alive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// List brokers: state, leaders and replicas
#[derive(Debug, Args)]
#[command(
    visible_alias = "ls",
    after_help = "\
Examples:
  tidemark broker list
  tidemark broker list -o json"
)]
pub(crate) struct ListArgs {}

#[derive(Serialize)]
struct Brokers {
    brokers: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    id: BrokerId,
    host: String,
    port: u16,
    rack: Option<String>,
    /// `active`, `draining`, `read-only`, `stopping`, `fenced`, or `unknown` if it does not respond.
    state: &'static str,
    controller: bool,
    /// Partitions it leads.
    leaders: usize,
    /// Partitions of which it has a replica.
    replicas: usize,
    /// Replicas that are not in sync.
    replicas_out_of_sync: usize,
    epoch: BrokerEpoch,
}

impl Report for Brokers {
    const SCHEMA: &'static str = "tidemark/broker.list/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&[
            ">ID",
            "ADDRESS",
            "RACK",
            "ROLE",
            "STATE",
            ">LEADS",
            ">REPLICAS",
            ">OUT OF SYNC",
        ]);
        for it in &self.brokers {
            let troubled = ["fenced", "read-only", "unknown"].contains(&it.state)
                || it.replicas_out_of_sync > 0;
            rows.push_toned(
                vec![
                    it.id.to_string(),
                    format!("{}:{}", it.host, it.port),
                    it.rack.clone().unwrap_or_else(|| "-".to_owned()),
                    if it.controller { "controller" } else { "broker" }.to_owned(),
                    it.state.to_owned(),
                    it.leaders.to_string(),
                    it.replicas.to_string(),
                    it.replicas_out_of_sync.to_string(),
                ],
                if troubled { Tone::Bad } else { Tone::Plain },
            );
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.brokers.iter().map(|it| it.id.to_string()).collect()
    }
}

pub(super) async fn run(session: &Session, ListArgs {}: &ListArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let metadata = admin.whole_cluster().await?;
    let admin = admin.with_timeout(PROBE_TIMEOUT);
    let others = metadata.brokers.iter().filter(|it| !it.fenced && it.id != metadata.broker_id);
    let probes = others.map(async |broker| {
        let error = admin.describe_broker(Some(broker.id), false).await.err()?;
        // A refusal is a response.
        error.code().is_none().then_some(broker.id)
    });
    let silent: Vec<BrokerId> = join_all(probes).await.into_iter().flatten().collect();
    session.output.print(&Brokers::new(&metadata, &silent))?;
    Ok(Exit::Success)
}

impl Brokers {
    fn new(metadata: &MetadataResponse, silent: &[BrokerId]) -> Self {
        let partitions = placement::partitions(&metadata.topics);
        let count = |of: &dyn Fn(&placement::Partition) -> bool| {
            partitions.iter().filter(|it| of(it)).count()
        };
        let mut brokers: Vec<Row> = metadata
            .brokers
            .iter()
            .map(|broker| {
                let id = broker.id;
                Row {
                    state: super::current_state(broker, !silent.contains(&id)),
                    controller: metadata.controller_id == Some(id),
                    leaders: count(&|it| it.metadata.leader == Some(id)),
                    replicas: count(&|it| it.metadata.replicas.contains(&id)),
                    replicas_out_of_sync: count(&|it| {
                        it.origin().contains(&id) && !it.metadata.isr.contains(&id)
                    }),
                    id,
                    host: broker.host.clone(),
                    port: broker.port,
                    rack: broker.rack.clone(),
                    epoch: broker.epoch,
                }
            })
            .collect();
        brokers.sort_by_key(|it| it.id);
        Self { brokers }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::BrokerMetadata;

    use super::*;
    use crate::{
        format::output::{Color, Format, Output},
        placement::tests::topic,
    };

    #[test]
    fn each_broker_has_its_state_and_what_it_leads_and_holds() {
        let broker = |id, port| BrokerMetadata {
            id,
            host: "h".to_owned(),
            port,
            ..BrokerMetadata::default()
        };
        let metadata = MetadataResponse {
            cluster_id: "c".to_owned(),
            controller_id: Some(1),
            broker_id: 1,
            metadata_index: 1,
            brokers: vec![
                BrokerMetadata { fenced: true, draining: true, ..broker(3, 3) },
                BrokerMetadata { rack: Some("a".to_owned()), ..broker(1, 1) },
                BrokerMetadata { draining: true, ..broker(2, 2) },
            ],
            topics: vec![topic(&[(Some(1), &[1, 2, 3], &[1, 2]), (Some(1), &[1, 3], &[1])], "1")],
            page: None,
        };
        let output = Output::new(Format::Table, false, Color::Never);
        let text =
            String::from_utf8(output.render(&Brokers::new(&metadata, &[])).unwrap()).unwrap();
        let words: Vec<Vec<&str>> =
            text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(words[0], ["1", "h:1", "a", "controller", "active", "2", "2", "0"]);
        assert_eq!(words[1], ["2", "h:2", "-", "broker", "draining", "0", "1", "0"]);
        assert_eq!(words[2], ["3", "h:3", "-", "broker", "fenced", "0", "2", "2"]);
    }
}
