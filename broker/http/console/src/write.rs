//! Mutating endpoints: producing and resending records, and resetting group offsets.

use axum::body::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tidemark_client::{
    Admin, Client, ErrorCode, OffsetSpec, ProduceError, ProducerConfig, ProducerRecord,
    RecordHeader,
    protocol::{Offset, PartitionIndex, TopicPartition},
};
use tidemark_formats::schemas::{Encoder, Part};
use tidemark_gateway::describe;

use crate::{
    CHANGE_TIMEOUT,
    failure::{Failure, Outcome, respond},
    groups::Names,
    records::read_one,
    session::Session,
};

/// Most records in one request.
const RECORDS_MAX: usize = 1_000;

pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| Failure::bad_request(error.to_string()))
}

/// Records to write to a topic: new ones, and copies of old ones.
#[derive(Deserialize)]
struct Write {
    topic: String,
    partition: Option<PartitionIndex>,
    #[serde(default)]
    records: Vec<NewRecord>,
    #[serde(default)]
    copies: Vec<Original>,
    /// New records are not encoded, although the topic has a schema.
    #[serde(default)]
    without_schema: bool,
}

#[derive(Deserialize)]
struct NewRecord {
    key: Option<String>,
    /// `None`: a tombstone.
    value: Option<String>,
    #[serde(default)]
    headers: Vec<NewHeader>,
}

/// The page sends it as an array of two.
#[derive(Deserialize)]
struct NewHeader {
    key: String,
    value: Option<String>,
}

/// The location of a record that is sent again, byte for byte.
#[derive(Deserialize)]
struct Original {
    topic: String,
    partition: PartitionIndex,
    offset: Offset,
}

#[derive(Serialize)]
struct Written {
    partition: PartitionIndex,
    offset: Option<Offset>,
}

#[derive(Serialize)]
struct Produced {
    records: Vec<Written>,
    /// The subjects whose latest schemas have encoded them.
    subjects: Vec<String>,
    warnings: Vec<String>,
}

/// Encodes one part of new records, as `produce --schema latest` does.
struct Encoding {
    part: Part,
    encoder: Encoder,
}

impl Encoding {
    /// The parts for which the topic has a subject.
    async fn of(session: &Session, admin: &Admin, topic: &str) -> Result<Vec<Self>, Failure> {
        let latest = "latest".parse().expect("it names a schema");
        let mut found = Vec::new();
        for part in [Part::Key, Part::Value] {
            match session.console.shared.schemas.encoder(admin, (topic, part), &latest).await {
                Ok(encoder) => found.push(Self { part, encoder }),
                Err(error) if error.code() == Some(ErrorCode::UnknownSubject) => {}
                Err(error) => {
                    return Err(Failure::from(error).context("cannot look up the topic's schema"));
                }
            }
        }
        Ok(found)
    }

    fn apply(&self, record: &mut ProducerRecord) -> Result<(), Failure> {
        let bytes = match self.part {
            Part::Key => &mut record.key,
            Part::Value => &mut record.value,
        };
        if let Some(bytes) = bytes {
            *bytes = self.encoder.encode_text(bytes).map_err(Failure::bad_request)?;
        }
        Ok(())
    }
}

pub(crate) async fn records(session: Session, body: Bytes) -> Outcome {
    let write: Write = parse(&body)?;
    if write.records.len() + write.copies.len() > RECORDS_MAX {
        return Err(Failure::bad_request(format!("at most {RECORDS_MAX} records at once")));
    }
    let client = session.client().await?;
    let encodings = if write.without_schema || write.records.is_empty() {
        Vec::new()
    } else {
        Box::pin(Encoding::of(&session, &client.admin(), &write.topic)).await?
    };
    let mut records = Vec::new();
    for new in write.records {
        let header = |NewHeader { key, value }| RecordHeader { key, value: value.map(Into::into) };
        let mut record = ProducerRecord {
            partition: write.partition,
            key: new.key.map(Into::into),
            value: new.value.map(Into::into),
            headers: new.headers.into_iter().map(header).collect(),
            ..ProducerRecord::to(write.topic.as_str())
        };
        encodings.iter().try_for_each(|encoding| encoding.apply(&mut record))?;
        records.push(record);
    }
    for original in &write.copies {
        records.push(copy(&client, original, &write.topic, write.partition).await?);
    }
    respond(&Produced {
        records: send(&client, records).await?,
        subjects: encodings.iter().map(|it| it.part.subject(&write.topic)).collect(),
        warnings: encodings.iter().filter_map(|it| it.encoder.warning()).collect(),
    })
}

/// The failure is indeterminate unless no record was written.
async fn send(client: &Client, records: Vec<ProducerRecord>) -> Result<Vec<Written>, Failure> {
    let config = ProducerConfig { delivery_timeout: CHANGE_TIMEOUT, ..ProducerConfig::default() };
    let producer = client.producer(config);
    let count = records.len();
    let mut sent = Vec::new();
    let mut errors = Vec::new();
    for record in records {
        match producer.send(record).await {
            Ok(delivery) => sent.push(delivery),
            Err(error) => {
                errors.push(error);
                break;
            }
        }
    }
    let mut written = Vec::with_capacity(sent.len());
    for delivery in join_all(sent).await {
        match delivery {
            Ok(it) => written.push(Written { partition: it.partition, offset: it.offset }),
            Err(error) => errors.push(error),
        }
    }
    let may_be_written = errors.iter().any(ProduceError::is_indeterminate);
    let Some(failure) = errors.into_iter().next().map(Failure::from) else { return Ok(written) };
    if !written.is_empty() {
        let context = format!("{} of {count} records were written", written.len());
        return Err(failure.context(&context).indeterminate());
    }
    Err(if may_be_written { failure.indeterminate() } else { failure })
}

async fn copy(
    client: &Client,
    original: &Original,
    to: &str,
    partition: Option<PartitionIndex>,
) -> Result<ProducerRecord, Failure> {
    let Original { topic, partition: from, offset } = original;
    let record = read_one(client, topic, *from, *offset).await?;
    Ok(ProducerRecord {
        partition,
        key: record.key,
        value: record.value,
        headers: record.headers,
        ..ProducerRecord::to(to)
    })
}

/// New offsets for a group.
#[derive(Deserialize)]
struct SeekTo {
    group: String,
    topics: Vec<String>,
    to: Target,
    /// Respond with what would change, and change nothing.
    dry_run: bool,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Target {
    Earliest,
    Latest,
    TimestampMs(i64),
}

pub(crate) async fn seek(session: Session, body: Bytes) -> Outcome {
    let seek: SeekTo = parse(&body)?;
    let admin = session.admin().await?;
    let spec = match seek.to {
        Target::Earliest => OffsetSpec::Earliest,
        Target::Latest => OffsetSpec::Latest,
        Target::TimestampMs(ms) => OffsetSpec::Timestamp(ms),
    };
    let offsets = offsets(&admin, seek.topics, spec).await?;
    let done = admin.seek_group(&seek.group, &session.author(), offsets, seek.dry_run).await;
    let done = done.map_err(|error| Failure::of_change_unless(seek.dry_run, error))?;
    let names = Names::of(&admin, done.changes.iter().map(|change| change.partition)).await?;
    respond(&names.seek(done))
}

/// Where every partition of these topics is at `spec`.
async fn offsets(
    admin: &Admin,
    topics: Vec<String>,
    spec: OffsetSpec,
) -> Result<Vec<(TopicPartition, Offset)>, Failure> {
    let topics = admin.metadata(Some(topics)).await?.topics;
    let mut offsets = Vec::new();
    for topic in &topics {
        let listed = describe::offsets(admin, &describe::partitions(topic), spec).await?;
        for (partition, found) in (0..).zip(listed) {
            let partition = TopicPartition { topic_id: topic.id, partition };
            offsets.push((partition, found?.offset));
        }
    }
    Ok(offsets)
}

#[derive(Deserialize)]
struct Undo {
    group: String,
    /// `None`: the last change.
    id: Option<u64>,
    dry_run: bool,
}

pub(crate) async fn undo(session: Session, body: Bytes) -> Outcome {
    let undo: Undo = parse(&body)?;
    let admin = session.admin().await?;
    let done = admin.undo_seek(&undo.group, &session.author(), undo.id, undo.dry_run).await;
    let done = done.map_err(|error| Failure::of_change_unless(undo.dry_run, error))?;
    let names = Names::of(&admin, done.changes.iter().map(|change| change.partition)).await?;
    respond(&names.seek(done))
}
