//! Topics, and the batches that their consumer may still ask for.

use std::{collections::VecDeque, mem};

use bytes::{BufMut, Bytes};
use tidemark_protocol::{
    TopicId,
    batch::BatchHeader,
    kafka::{ResponseError, produce::TopicKey},
};

/// Producers wait while the store holds this much.
const HELD_BYTES_MAX: usize = 1 << 30;
/// The most that a fetch gets from one partition, unless a single batch is larger. It is the
/// default of `max.partition.fetch.bytes` in both clients.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Store {
    pub(crate) topics: Vec<Topic>,
    /// The bytes of all batches in all topics.
    pub(crate) held_bytes: usize,
}

pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) id: TopicId,
    pub(crate) partitions: Vec<Partition>,
}

#[derive(Default)]
pub(crate) struct Partition {
    /// The ids of the brokers that metadata names. The first is the leader.
    pub(crate) replicas: Vec<i32>,
    pub(crate) start_offset: i64,
    pub(crate) end_offset: i64,
    /// Runs of batches that are ready to be sent, each with its end offset.
    chunks: VecDeque<(i64, Bytes)>,
    /// The batches after the last chunk.
    tail: Vec<u8>,
    /// The next chunk is probably as long as the last, so this much is allocated for it.
    last_chunk_bytes: usize,
}

impl Store {
    pub(crate) fn is_full(&self) -> bool {
        self.held_bytes >= HELD_BYTES_MAX
    }

    /// The index of a topic in `topics`.
    pub(crate) fn find(&self, key: &TopicKey) -> Option<usize> {
        self.topics.iter().position(|topic| match key {
            TopicKey::Name(name) => topic.name == **name,
            TopicKey::Id(id) => topic.id == *id,
        })
    }

    pub(crate) fn named(&self, name: &str) -> Option<usize> {
        self.topics.iter().position(|topic| topic.name == name)
    }

    pub(crate) fn create(&mut self, name: &str, replicas: Vec<Vec<i32>>) {
        let partition = |replicas| Partition { replicas, ..Partition::default() };
        self.topics.push(Topic {
            name: name.to_owned(),
            id: TopicId(uuid::Uuid::new_v4().into_bytes()),
            partitions: replicas.into_iter().map(partition).collect(),
        });
    }

    pub(crate) fn delete(&mut self, topic: usize) {
        for mut partition in self.topics.remove(topic).partitions {
            self.held_bytes -= partition.tail.len() + partition.release(i64::MAX);
        }
    }

    pub(crate) fn partition(&mut self, topic: Option<usize>, index: i32) -> Option<&mut Partition> {
        self.topics[topic?].partitions.get_mut(usize::try_from(index).ok()?)
    }

    /// Appends one batch, and returns its base offset.
    pub(crate) fn append(
        &mut self,
        topic: Option<usize>,
        index: i32,
        batch: &[u8],
    ) -> Result<i64, ResponseError> {
        let partition =
            self.partition(topic, index).ok_or(ResponseError::UnknownTopicOrPartition)?;
        let base_offset = partition.append(batch).ok_or(ResponseError::InvalidRecord)?;
        self.held_bytes += batch.len();
        Ok(base_offset)
    }

    /// Frees what the consumer no longer needs, now that it fetches from `offset`.
    pub(crate) fn release(&mut self, topic: Option<usize>, index: i32, offset: i64) {
        self.held_bytes -= self.partition(topic, index).map_or(0, |it| it.release(offset));
    }
}

impl Partition {
    /// Returns the base offset, or `None` unless `batch` is exactly one batch.
    fn append(&mut self, batch: &[u8]) -> Option<i64> {
        let header = BatchHeader::parse(batch).ok().filter(|it| it.batch_bytes == batch.len())?;
        if self.tail.len() + batch.len() > CHUNK_BYTES {
            self.seal();
        }
        if self.tail.is_empty() {
            self.tail.reserve(self.last_chunk_bytes.max(batch.len()));
        }
        // The checksum covers neither the base offset nor the leader epoch, which follows the length.
        let base_offset = self.end_offset;
        self.tail.put_i64(base_offset);
        self.tail.extend_from_slice(&batch[8..12]);
        self.tail.put_i32(0);
        self.tail.extend_from_slice(&batch[16..]);
        self.end_offset += i64::from(header.last_offset_delta) + 1;
        Some(base_offset)
    }

    /// Drops the chunks that end at or before `offset`, and returns their size in bytes.
    fn release(&mut self, offset: i64) -> usize {
        let mut released = 0;
        while let Some((end, chunk)) = self.chunks.pop_front_if(|(end, _)| *end <= offset) {
            self.start_offset = end;
            released += chunk.len();
        }
        released
    }

    /// The oldest batches that have not been released.
    pub(crate) fn read(&mut self) -> Bytes {
        if self.chunks.is_empty() {
            self.seal();
        }
        self.chunks.front().map(|(_, chunk)| chunk.clone()).unwrap_or_default()
    }

    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.last_chunk_bytes = self.tail.len();
            self.chunks.push_back((self.end_offset, mem::take(&mut self.tail).into()));
        }
    }
}
