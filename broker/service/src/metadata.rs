//! Metadata: brokers, topics, partitions and their leaders.

use std::sync::Arc;

use tidemark_cluster::presence::leaders_decided;
use tidemark_controller::{Image, Topic};
use tidemark_node::Node;
use tidemark_protocol::{
    ids::AUDIT_TOPIC,
    messages::{BrokerMetadata, MetadataRequest, MetadataResponse, Operation, TopicMetadata},
};
use tidemark_runtime::{config::listeners::split_address, long_scan::long_scan};

use crate::{Guarded, topic as named};

/// Leaves out the topics that the caller may not describe, as if they did not exist. A client that has to log in first
/// learns of this broker alone: Kafka's clients give up without one.
pub fn metadata(broker: &Guarded, request: &MetadataRequest) -> MetadataResponse {
    let image = if broker.may_be_copy() { Arc::default() } else { broker.image() };
    let scanned = if request.topics.is_none() { image.partition_count() } else { 0 };
    let topics = long_scan(scanned as usize, || {
        let mut topics = asked_for(&image, request);
        topics.retain(|topic| broker.may(&image, Operation::Describe, named(&topic.name)));
        topics.into_iter().map(|topic| shown(broker, &image, topic)).collect()
    });
    let mut brokers: Vec<_> = image.brokers().map(tidemark_controller::Broker::metadata).collect();
    if broker.is_unauthenticated() {
        brokers.retain(|known| known.id == broker.id);
    }
    advertise(broker, &image, &mut brokers);
    MetadataResponse {
        cluster_id: broker.cluster_id.clone(),
        controller_id: broker.control.leader(),
        broker_id: broker.id,
        metadata_index: image.metadata_index(),
        brokers,
        topics,
        page: None,
    }
}

/// Whether lists and counts of all topics include this one. Every cluster has the audit topic, and a
/// program that copies, consumes or deletes all topics does not mean it.
pub fn is_listed(name: &str) -> bool {
    name != AUDIT_TOPIC
}

/// The topic as the caller may see it.
pub fn shown(broker: &Guarded, image: &Image, topic: &Topic) -> TopicMetadata {
    let mut shown = topic.metadata();
    if !image.topic_defaults().is_empty() {
        shown.settings = image.effective_settings(topic).settings;
    }
    broker.hide_settings(image, &topic.name, &mut shown.settings);
    shown
}

/// Waits while a leader among those asked for has just died and the controller has not replaced it,
/// so that no client is sent back to the broker that it has just lost.
pub async fn decided(node: &Node, request: &MetadataRequest) {
    let leaders = |image: &Image| {
        let partitions = asked_for(image, request).into_iter().flat_map(|topic| &topic.partitions);
        partitions.filter_map(|partition| partition.leader).collect()
    };
    leaders_decided(node.control.peers(), node.id, node.images.clone(), leaders).await;
}

/// The requested topics, sorted by name and without repetitions.
pub(super) fn asked_for<'i>(image: &'i Image, request: &MetadataRequest) -> Vec<&'i Arc<Topic>> {
    let Some(names) = &request.topics else {
        return image.topics().filter(|topic| is_listed(&topic.name)).collect();
    };
    let by_name = names.iter().filter_map(|name| image.topic(name));
    let by_id = request.topic_ids.iter().filter_map(|id| image.topic_by_id(*id));
    let mut topics: Vec<_> = by_name.chain(by_id).collect();
    topics.sort_by(|left, right| left.name.cmp(&right.name));
    topics.dedup_by(|left, right| left.id == right.id);
    topics
}

/// Replaces the registered addresses by those of the listener that the client came through. As in
/// Kafka, a broker without that listener is left out.
fn advertise(broker: &Guarded, image: &Image, brokers: &mut Vec<BrokerMetadata>) {
    let (config, reached) = (&broker.config, broker.caller().local_address);
    let listener = broker.listeners.iter().find(|listener| listener.has_accepted(reached));
    let is_named = config.advertised_address.is_some() || !config.controllers.is_empty();
    let is_named =
        is_named || listener.is_some_and(|it| config.advertised_listeners.contains_key(&it.name));
    brokers.retain_mut(|known| {
        let address = match listener {
            // A single node may listen on a wildcard, and has no name for itself.
            _ if known.id == broker.id && !is_named => {
                Some((reached.ip().to_string(), reached.port()))
            }
            None => return true,
            Some(listener) if known.id == broker.id => split_address(&listener.advertised),
            Some(listener) => image.listener(known.id, &listener.name).and_then(split_address),
        };
        address.map(|address| (known.host, known.port) = address).is_some()
    });
}
