//! Share groups: their records by state, and the redrive of their failed records.

use axum::{body::Bytes, extract::Query};
use serde::{Deserialize, Serialize};
use tidemark_client::{
    Redrive, RedriveError,
    protocol::{
        messages::{QueueStall, RecordCounts},
        queue::setting,
    },
};

use crate::{
    failure::{Failure, Outcome, respond},
    groups::{Name, Names},
    session::Session,
    write::parse,
};

#[derive(Serialize)]
struct Described {
    partitions: Vec<Row>,
    /// `None` also if the user may not read the group's settings.
    dead_letter_topic: Option<String>,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: u32,
    start: u64,
    records: RecordCounts,
    stall: Option<QueueStall>,
}

pub(crate) async fn show(session: Session, Query(query): Query<Name>) -> Outcome {
    let admin = session.admin().await?;
    let described = admin.describe_queue(&query.name).await?.partitions;
    let names = Names::of(&admin, described.iter().map(|one| one.partition)).await?;
    let partitions = described.into_iter().map(|one| Row {
        topic: names.get(one.partition),
        partition: one.partition.partition,
        start: one.start_offset,
        records: one.records,
        stall: one.stall,
    });
    let mut partitions: Vec<_> = partitions.collect();
    partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    let mut settings = admin.visible_queue_settings(&query.name).await.unwrap_or_default().given;
    let dead_letter_topic = settings.remove(setting::DEAD_LETTER_TOPIC).filter(|it| !it.is_empty());
    respond(&Described { partitions, dead_letter_topic })
}

#[derive(Deserialize)]
struct Request {
    group: String,
    dry_run: bool,
}

#[derive(Serialize)]
struct Redriven {
    requeued: u64,
    uncertain: u64,
    missing: u64,
}

pub(crate) async fn redrive(session: Session, body: Bytes) -> Outcome {
    let request: Request = parse(&body)?;
    let mut what = Redrive::default();
    what.dry_run = request.dry_run;
    let admin = session.admin().await?;
    let done =
        Box::pin(admin.redrive(&request.group, &what)).await.map_err(|error| match error {
            RedriveError::Admin(error) => Failure::of_change_unless(request.dry_run, error),
            RedriveError::Consume(error) => error.into(),
            _ => Failure::bad_request(error.to_string()),
        })?;
    respond(&Redriven { requeued: done.requeued, uncertain: done.uncertain, missing: done.missing })
}
