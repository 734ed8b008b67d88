//! The part of `tidemark group describe` that only share groups have: records by state, why delivery has
//! stopped, and settings.

use std::collections::BTreeMap;

use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{
    Offset, PartitionIndex,
    messages::{QueueStall, RecordCounts, RecordState},
};

use crate::{
    exit::CliError,
    format::{
        output::{Page, Rows, Tone},
        quantity,
    },
    names::Names,
};

#[derive(Serialize)]
pub(super) struct Queue {
    records: RecordCounts,
    partitions: Vec<Row>,
    /// Those that are set; `null` if the user may not read them.
    settings: Option<BTreeMap<String, String>>,
    #[serde(skip)]
    defaults: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: PartitionIndex,
    /// Every record below it is finished or kept.
    start: Offset,
    end: Option<Offset>,
    records: RecordCounts,
    stall: Option<QueueStall>,
}

impl Queue {
    pub(super) async fn of(
        admin: &Admin,
        group: &str,
        with_defaults: bool,
    ) -> Result<Self, CliError> {
        let described = admin.describe_queue(group).await?.partitions;
        let names = Names::of(admin, described.iter().map(|one| &one.partition)).await?;
        let (mut records, mut partitions) = (RecordCounts::default(), Vec::new());
        for one in described {
            records += one.records;
            partitions.push(Row {
                topic: names.get(one.partition),
                partition: one.partition.partition,
                start: one.start_offset,
                end: one.end_offset,
                records: one.records,
                stall: one.stall,
            });
        }
        partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        let (settings, defaults) = match admin.visible_queue_settings(group).await {
            Some(mut all) if with_defaults => {
                all.defaults.retain(|name, _| !name.starts_with("streams."));
                (Some(all.given), all.defaults)
            }
            Some(all) => (Some(all.given), BTreeMap::new()),
            None => (None, BTreeMap::new()),
        };
        Ok(Self { records, partitions, settings, defaults })
    }

    pub(super) fn page(&self, page: &mut Page) {
        if !self.partitions.is_empty() {
            page.title("Records");
            page.table(&self.rows());
        }
        if self.records.kept > 0 {
            let kept = quantity::counted(self.records.kept, "failed record");
            let line = format!("The group keeps {kept} for `tidemark group redrive`.");
            page.line(&line, Tone::Bad);
        }
        let stalls = self.partitions.iter().filter_map(|it| Some((it, it.stall.as_ref()?)));
        for (index, (Row { topic, partition, .. }, stall)) in stalls.enumerate() {
            if index == 0 {
                page.title("Why delivery has stopped");
            }
            page.line(&format!("{topic}/{partition}: {}", stall.message), Tone::Bad);
        }
        let mut settings: BTreeMap<_, _> = self.defaults.iter().collect();
        settings.extend(self.settings.iter().flatten());
        if !settings.is_empty() {
            page.title("Settings");
            let mut rows = Rows::new(&["SETTING", "VALUE"]);
            for (name, value) in settings {
                rows.push(vec![name.clone(), value.clone()]);
            }
            page.table(&rows);
        }
    }

    fn rows(&self) -> Rows {
        let mut rows = Rows::new(&[
            "TOPIC",
            ">PARTITION",
            "?>START",
            ">AVAILABLE",
            ">ACQUIRED",
            ">DELAYED",
            ">BLOCKED",
            "?>ARCHIVING",
            ">PARKED",
            ">KEPT",
        ]);
        for one in &self.partitions {
            let mut row = vec![one.topic.clone(), one.partition.to_string(), one.start.to_string()];
            row.extend(RecordState::ALL.map(|state| quantity::count(one.records.get(state))));
            rows.push_toned(row, if one.stall.is_some() { Tone::Bad } else { Tone::Plain });
        }
        rows
    }
}
