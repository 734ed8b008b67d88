//! Metadata in pages, so that no response exceeds the limit on a frame's header.

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;
use tidemark_controller::{Image, Topic};
use tidemark_protocol::{
    ids::AUDIT_TOPIC,
    is_internal_topic, messagepack,
    messages::{MetadataRequest, MetadataResponse, Operation, PageCursor, PageEnd, TopicMetadata},
};
use tidemark_security::access::CLUSTER;

use crate::{
    Guarded,
    metadata::{asked_for, is_listed, metadata, shown},
    topic as named,
};

/// A page ends with the item that takes it to this size. It is well below the header limit, so that
/// building a page does not hold up a network thread.
const PAGE_BYTES: usize = 1 << 20;

/// Counts the encoded size of a page's items.
#[derive(Debug, Default)]
pub(super) struct PageSize {
    bytes: usize,
    scratch: Vec<u8>,
}

impl PageSize {
    pub(super) fn add(&mut self, item: &impl Serialize) {
        self.scratch.clear();
        messagepack::encode(item, &mut self.scratch).expect("plain data encodes into a vector");
        self.bytes += self.scratch.len();
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES
    }
}

/// Like [`metadata`], but only one page if the request has a cursor.
pub fn paged_metadata(broker: &Guarded, request: &MetadataRequest) -> MetadataResponse {
    let image = broker.image();
    let with_hidden = request.with_hidden && broker.may(&image, Operation::Describe, CLUSTER);
    // Lists of groups and transactions look for coordinators that have not responded, if they may.
    let is_probe = request.with_hidden;
    let is_optional = |name: &str| name == AUDIT_TOPIC || is_probe && is_internal_topic(name);
    for name in request.topics.iter().flatten().filter(|name| !is_optional(name)) {
        broker.may_describe_named(&image, name);
    }
    let Some(from) = &request.from else { return metadata(broker, request) };
    let asked: Box<dyn Iterator<Item = &Arc<Topic>>> = if request.topics.is_none() {
        Box::new(image.topics_from(&from.topic).filter(|topic| is_listed(&topic.name)))
    } else {
        Box::new(asked_for(&image, request).into_iter().skip_while(|it| *it.name < *from.topic))
    };
    let visible = asked.filter(|it| broker.may(&image, Operation::Describe, named(&it.name)));
    let visible = visible.map(|topic| shown(broker, &image, topic));
    // They come last, so they are collected only for the pages that reach them.
    let hidden = with_hidden
        .then_some(request)
        .into_iter()
        .flat_map(|request| hidden_topics(broker, &image, request).split_off(&from.topic));
    let hidden = hidden.map(|(name, topic)| TopicMetadata { name, ..shown(broker, &image, topic) });
    let (topics, next) = fill(visible.chain(hidden), from);
    // The brokers are at least as recent as the topics, so every leader is among them.
    let brokers = metadata(broker, &MetadataRequest::NO_TOPICS);
    let page = Some(PageEnd::new(broker.id, next));
    MetadataResponse { metadata_index: image.metadata_index(), topics, page, ..brokers }
}

/// The requested topics that the caller may not describe, by their placeholder names. Only internal
/// topics are found by name, so that a request cannot test whether a name is in use.
fn hidden_topics<'i>(
    broker: &Guarded,
    image: &'i Image,
    request: &MetadataRequest,
) -> BTreeMap<String, &'i Arc<Topic>> {
    let asked = asked_for(image, request).into_iter();
    let hidden = asked.filter(|it| !broker.may(image, Operation::Describe, named(&it.name)));
    let found = hidden.filter(|it| request.topics.is_none() || is_internal_topic(&it.name));
    found.map(|topic| (placeholder(topic), topic)).collect()
}

/// The name of a topic, or its placeholder if the caller may not describe it.
pub(crate) fn shown_name(broker: &Guarded, image: &Image, topic: &Topic) -> String {
    if broker.may(image, Operation::Describe, named(&topic.name)) {
        topic.name.to_string()
    } else {
        placeholder(topic)
    }
}

fn placeholder(topic: &Topic) -> String {
    let prefix = MetadataRequest::HIDDEN_PREFIX;
    if is_internal_topic(&topic.name) {
        format!("{prefix}{}", topic.name)
    } else {
        format!("{prefix}{}", topic.id)
    }
}

/// Takes a page from topics that begin at the cursor's. It has at least one partition, so that every
/// page makes progress.
fn fill(
    topics: impl Iterator<Item = TopicMetadata>,
    from: &PageCursor,
) -> (Vec<TopicMetadata>, Option<PageCursor>) {
    let (mut page, mut size) = (Vec::new(), PageSize::default());
    for mut topic in topics {
        if size.is_full() {
            return (page, Some(PageCursor::new(topic.name, 0)));
        }
        let first = if topic.name == from.topic { from.partition } else { 0 };
        let all = std::mem::take(&mut topic.partitions);
        size.add(&topic);
        for (index, partition) in (0..).zip(all).skip(first as usize) {
            if size.is_full() && index > first {
                let next = PageCursor::new(topic.name.clone(), index);
                page.push(topic);
                return (page, Some(next));
            }
            size.add(&partition);
            topic.partitions.push(partition);
        }
        page.push(topic);
    }
    (page, None)
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{
        TopicId,
        limits::TOPIC_PARTITIONS_MAX,
        messages::{PartitionMetadata, TopicSettings},
    };

    use super::*;

    #[test]
    fn pages_are_bounded_and_have_every_partition_once() {
        let topic = |name: &str, partitions, setting_bytes| TopicMetadata {
            name: name.to_owned(),
            id: TopicId::ZERO,
            partitions: (0..partitions)
                .map(|leader_epoch| PartitionMetadata { leader_epoch, ..Default::default() })
                .collect(),
            settings: TopicSettings::from([("setting".to_owned(), "x".repeat(setting_bytes))]),
        };
        let all =
            [topic("a", 1, 0), topic("b", TOPIC_PARTITIONS_MAX, 0), topic("c", 2, PAGE_BYTES)];
        let partitions = |topics: &[TopicMetadata]| -> Vec<(String, u32)> {
            let of = |topic: &TopicMetadata| {
                topic.partitions.iter().map(|it| (topic.name.clone(), it.leader_epoch)).collect()
            };
            topics.iter().map(of).collect::<Vec<Vec<_>>>().concat()
        };
        let (mut found, mut cursors) = (Vec::new(), Vec::new());
        let mut next = Some(PageCursor::default());
        while let Some(from) = next {
            let page;
            (page, next) = fill(all.iter().filter(|it| it.name >= from.topic).cloned(), &from);
            found.extend(partitions(&page));
            cursors.push((from.topic, from.partition > 0));
        }
        assert_eq!(found, partitions(&all));
        assert_eq!(cursors, [(String::new(), false), ("b".into(), true), ("c".into(), true)]);
    }
}
