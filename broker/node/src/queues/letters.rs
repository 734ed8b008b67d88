//! Writes dead letters (KIP-1191), and never drops one.
//!
//! A record is committed as archiving, its letter is produced with `acks=all`, and only then the record is
//! finished. A crash in between repeats the letter. While the topic is missing or refuses, or the ACLs
//! forbid the copies, records stay archiving.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidemark_controller::{Image, Topic};
use tidemark_protocol::{
    Compression, ErrorCode, Failure, TopicPartition,
    batch::{BatchBuilder, Record, RecordHeader},
    limits::RECORD_HEADERS_MAX,
    queue::{ACCEPTS_DEAD_LETTERS, DeadLetter, OMITTED_HEADER},
};
use tidemark_queue::Failed;

use super::{Queue, letter_rights, log};

/// Most letters in one batch.
const LETTERS_MAX: usize = 1_000;
/// The pause after a failure.
const RETRY_MS: u64 = 1_000;
/// Room for the headers that a letter adds, by number and in bytes. They have the names of the group and
/// the topic.
const OWN_HEADERS: usize = 8;
const OWN_BYTES: usize = 1_536;
/// Upper bound on the encoding of a record or a header, without its contents.
const OVERHEAD_BYTES: usize = 36;
/// Kafka's words.
const REJECTED: &str = "Offset rejected by client.";
const EXHAUSTED: &str = "Offset delivery count exceeded the threshold.";

/// Appends a batch to a partition on any broker, and completes when it is on stable storage.
pub type Produce =
    Arc<dyn Fn(TopicPartition, Bytes) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync>;

/// What a letter has of its record.
#[derive(Debug, Default)]
struct Contents {
    key: Option<Bytes>,
    value: Option<Bytes>,
    headers: Vec<RecordHeader>,
    bytes: usize,
}

/// The topic of that name, if share groups may write to it.
pub fn topic<'a>(image: &'a Image, name: &str) -> Result<&'a Arc<Topic>, Failure> {
    let refuse = |why: String| {
        Failure::new(ErrorCode::InvalidConfig, format!("the dead-letter topic {name:?} {why}"))
    };
    let topic = image.topic(name);
    let topic = topic.ok_or_else(|| {
        refuse(format!("does not exist; create it with {ACCEPTS_DEAD_LETTERS}=true"))
    })?;
    if topic.given.get(ACCEPTS_DEAD_LETTERS).is_none_or(|value| value != "true") {
        return Err(refuse(format!("needs the setting {ACCEPTS_DEAD_LETTERS}=true")));
    }
    Ok(topic)
}

/// A group would receive its own letters, and those that fail would get further ones without end.
pub fn read_by_group(name: &str) -> Failure {
    let message = format!("the group reads {name:?}, so it needs another topic for dead letters");
    Failure::new(ErrorCode::InvalidConfig, message)
}

/// Writes one batch of letters.
pub async fn run(queue: Arc<Queue>, produce: Produce) {
    match write(&queue, &produce).await {
        Ok(()) => {
            queue.recover("dead_letters");
            queue.end_letters(0);
        }
        Err(failure) => {
            if queue.is_usable() {
                let message = format!("dead letters cannot be written: {}", failure.message);
                queue.report("dead_letters", message);
            }
            queue.end_letters(RETRY_MS);
        }
    }
}

async fn write(queue: &Arc<Queue>, produce: &Produce) -> Result<(), Failure> {
    let (failed, ticket): (Vec<Failed>, _) = queue
        .step(|machine, _| (machine.failed().take(LETTERS_MAX).collect(), machine.ticket()))?;
    queue.committed(ticket).await?;
    let _permit = queue.shared.letter_jobs.acquire().await;
    let image = queue.shared.node.image();
    let settings = queue.settings(&image);
    let Some(name) = settings.dead_letter_topic.as_ref().filter(|_| !failed.is_empty()) else {
        return queue.step(|machine, _| machine.archived(&failed, false));
    };
    let topic = topic(&image, name)?;
    if topic.id == queue.view.id.topic_id {
        return Err(read_by_group(name));
    }
    let max_bytes = topic.config.max_batch_bytes as usize;
    let contents = if settings.copies_records {
        letter_rights::check(&image, &queue.group, &queue.view.topic)?;
        let offsets: Vec<_> = failed.iter().map(|one| one.offset).collect();
        let copies = log::records(queue, &offsets, move |record| copy(record, max_bytes)).await?;
        copies.into_iter().map(|copy| copy.unwrap_or_else(|| omitted("deleted"))).collect()
    } else {
        failed.iter().map(|_| Contents::default()).collect()
    };
    let (batch, count) = build(queue, &failed, contents, max_bytes)?;
    let partition = queue.view.id.partition % topic.partition_count();
    produce(TopicPartition { topic_id: topic.id, partition }, batch).await?;
    queue.step(|machine, _| machine.archived(&failed[..count], true))
}

/// Copies a record if its letter fits a batch of `max_bytes`.
fn copy(record: &Record, max_bytes: usize) -> (Contents, usize) {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let of_headers =
        record.headers.iter().map(|it| OVERHEAD_BYTES + it.key.len() + length(&it.value));
    let bytes =
        OVERHEAD_BYTES + length(&record.key) + length(&record.value) + of_headers.sum::<usize>();
    if bytes + OWN_BYTES > max_bytes || record.headers.len() + OWN_HEADERS > RECORD_HEADERS_MAX {
        return (omitted("too large"), 0);
    }
    // A slice would keep the whole decompressed batch.
    let own = |bytes: &Option<Bytes>| bytes.as_deref().map(Bytes::copy_from_slice);
    let headers =
        record.headers.iter().map(|it| RecordHeader { key: it.key.clone(), value: own(&it.value) });
    let (key, value) = (own(&record.key), own(&record.value));
    (Contents { key, value, headers: headers.collect(), bytes }, bytes)
}

fn omitted(reason: &'static str) -> Contents {
    let header = RecordHeader { key: OMITTED_HEADER.to_owned(), value: Some(reason.into()) };
    Contents { headers: vec![header], ..Contents::default() }
}

/// A batch with as many of the letters as fit, and their number.
fn build(
    queue: &Queue,
    failed: &[Failed],
    contents: Vec<Contents>,
    max_bytes: usize,
) -> Result<(Bytes, usize), Failure> {
    let (mut builder, wall_ms) = (BatchBuilder::new(Compression::None), queue.shared.now().wall_ms);
    for (one, Contents { key, value, mut headers, bytes }) in failed.iter().zip(contents) {
        if !builder.is_empty() && builder.estimated_bytes() + bytes + OWN_BYTES > max_bytes {
            break;
        }
        let message = if one.is_rejected { REJECTED } else { EXHAUSTED };
        let (names, place) = ((&*queue.group, &*queue.view.topic), (queue.view.id, one.offset));
        headers.extend(DeadLetter::new(names, place, one.deliveries, message).headers());
        builder.push(wall_ms, key.as_deref(), value.as_deref(), &headers);
    }
    let count = builder.record_count() as usize;
    let batch = builder.build().map_err(|error| Failure::new(error.code(), error.to_string()))?;
    Ok((batch, count))
}
