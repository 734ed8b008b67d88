//! The messages of Streams groups, with the fields of Kafka 4.4's definitions.
//!
//! Coordinators store the structures that derive `Serialize`, by the positions of their fields.

use serde::{Deserialize, Serialize};

use super::wire::{DecodeError, IS_NULL, IS_THERE, Null, Reader, Wire, structures};
use crate::kafka::writer::Writer;

structures! {
    /// Unless a field says otherwise, null means that it is unchanged.
    HeartbeatRequest {
        group_id: String,
        member_id: String,
        member_epoch: i32,
        /// As in the last response.
        endpoint_information_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        /// -1 means unchanged.
        rebalance_timeout_ms: i32,
        /// Only a joining member sends it.
        topology: Option<Topology>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        /// The members of one process share their local state.
        process_id: Option<String>,
        user_endpoint: Option<Endpoint>,
        client_tags: Option<Vec<KeyValue>>,
        /// How far the member's local state has followed the changelogs of each task.
        task_offsets: Option<Vec<TaskOffset>>,
        task_end_offsets: Option<Vec<TaskOffset>>,
        shutdown_application: bool,
    }

    HeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        member_id: String,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        acceptable_recovery_lag_legacy: i32 [0],
        task_offset_interval_ms: i32,
        acceptable_recovery_lag: i64 [1..],
        status: Option<Vec<Status>>,
        /// All three lists of tasks are null if the assignment is unchanged.
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        topology_description_required: bool [1..],
        endpoint_information_epoch: i32,
        /// One entry for each member with an endpoint, or null if they are unchanged.
        partitions_by_user_endpoint: Option<Vec<EndpointPartitions>>,
    }

    #[derive(Serialize, Deserialize)]
    Topology {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }

    /// A part of a topology. It has a task for each partition number of the topics that it reads.
    #[derive(Serialize, Deserialize)]
    Subtopology {
        id: String,
        source_topics: Vec<String>,
        source_topic_regex: Vec<String>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_sink_topics: Vec<String>,
        repartition_source_topics: Vec<TopicInfo>,
        copartition_groups: Vec<CopartitionGroup>,
    }

    /// Topics that must have the same number of partitions, as indexes into their subtopology's lists.
    #[derive(Serialize, Deserialize)]
    CopartitionGroup {
        source_topics: Vec<i16>,
        source_topic_regex: Vec<i16>,
        repartition_source_topics: Vec<i16>,
    }

    /// An internal topic of an application.
    #[derive(Serialize, Deserialize)]
    TopicInfo {
        name: String,
        /// 0 if the count follows from the topology.
        partitions: i32,
        /// 0 for the default.
        replication_factor: i16,
        topic_configs: Vec<KeyValue>,
    }

    #[derive(Serialize, Deserialize)]
    KeyValue {
        key: String,
        value: String,
    }

    /// Where an application serves interactive queries.
    #[derive(Serialize, Deserialize)]
    Endpoint {
        host: String,
        port: u16,
    }

    TaskIds {
        subtopology_id: String,
        partitions: Vec<i32>,
    }

    TaskOffset {
        subtopology_id: String,
        partition: i32,
        offset: i64,
    }

    Status {
        /// One of [`status`](super::status).
        code: i8,
        detail: String,
    }

    EndpointPartitions {
        user_endpoint: Endpoint,
        active_partitions: Vec<TopicPartitions>,
        standby_partitions: Vec<TopicPartitions>,
    }

    TopicPartitions {
        topic: String,
        partitions: Vec<i32>,
    }

    DescribeRequest {
        group_ids: Vec<String>,
        include_authorized_operations: bool,
        include_topology_description: bool [1..],
    }

    DescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedGroup>,
    }

    DescribedGroup {
        error_code: i16,
        error_message: Option<String>,
        group_id: String,
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        topology: Option<DescribedTopology>,
        members: Vec<DescribedMember>,
        authorized_operations: i32,
        /// The processor graph, which Kafka stores only with a plugin (KIP-1331).
        topology_description: Null [1..],
        topology_description_status: i8 [1..],
        assignor_name: Option<String> [1..],
    }

    DescribedTopology {
        epoch: i32,
        subtopologies: Option<Vec<DescribedSubtopology>>,
    }

    DescribedSubtopology {
        id: String,
        source_topics: Vec<String>,
        repartition_sink_topics: Vec<String>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_source_topics: Vec<TopicInfo>,
    }

    DescribedMember {
        member_id: String,
        member_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        client_id: String,
        client_host: String,
        topology_epoch: i32,
        process_id: String,
        user_endpoint: Option<Endpoint>,
        client_tags: Vec<KeyValue>,
        task_offsets: Vec<TaskOffset>,
        task_end_offsets: Vec<TaskOffset>,
        assignment: Assignment,
        target_assignment: Assignment,
        is_classic: bool,
    }

    Assignment {
        active: Vec<TaskIds>,
        standby: Vec<TaskIds>,
        warmup: Vec<TaskIds>,
    }
}

impl Subtopology {
    /// The names of the topics that it reads.
    pub fn inputs(&self) -> impl Iterator<Item = &str> + Clone {
        let repartitioned = self.repartition_source_topics.iter().map(|topic| &topic.name);
        self.source_topics.iter().chain(repartitioned).map(String::as_str)
    }

    /// The topics that are created for it.
    pub fn internal_topics(&self) -> impl Iterator<Item = &TopicInfo> + Clone {
        self.repartition_source_topics.iter().chain(&self.state_changelog_topics)
    }
}

impl Topology {
    /// The name of a topic, for each time that it is named.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.subtopologies.iter().flat_map(|one| {
            let internal = one.internal_topics().map(|topic| &topic.name);
            let others = one.source_topics.iter().chain(&one.repartition_sink_topics);
            others.chain(internal).map(String::as_str)
        })
    }
}

impl DescribedTopology {
    /// As [`Topology::topics`].
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.subtopologies.iter().flatten().flat_map(|one| {
            let internal = one.repartition_source_topics.iter().chain(&one.state_changelog_topics);
            let others = one.source_topics.iter().chain(&one.repartition_sink_topics);
            others.chain(internal.map(|topic| &topic.name)).map(String::as_str)
        })
    }
}

impl TopicInfo {
    /// A topic with default settings, whose partition count follows from the topology.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }
}

impl KeyValue {
    pub fn new(key: &str, value: &str) -> Self {
        Self { key: key.to_owned(), value: value.to_owned() }
    }
}

impl TaskIds {
    pub fn new(subtopology_id: &str, partitions: Vec<i32>) -> Self {
        Self { subtopology_id: subtopology_id.to_owned(), partitions }
    }
}

impl TaskOffset {
    pub fn new(subtopology_id: &str, partition: i32, offset: i64) -> Self {
        Self { subtopology_id: subtopology_id.to_owned(), partition, offset }
    }
}

impl Status {
    pub fn new(code: i8, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into() }
    }
}

impl TopicPartitions {
    pub fn new(topic: &str, partitions: Vec<i32>) -> Self {
        Self { topic: topic.to_owned(), partitions }
    }
}
