# Where answers show what differs on purpose. Each subject is a row in docs/kafka.md or differences.md, which has the reason.

"Topic defaults":
- {at: "CreateTopics.topics.configs.configSource", kafka: 3, tidemark: 5}
- {at: "CreateTopics.topics.configs.value", kafka: "1048588", tidemark: "1048576"}
- {at: "CreateTopics.topics.configs.value", kafka: "1073741824", tidemark: "268435456"}
- {at: "DescribeConfigs.results.configs.configSource", kafka: 3, tidemark: 5}
- {at: "DescribeConfigs.results.configs.value", kafka: "1048588", tidemark: "1048576"}
- {at: "DescribeConfigs.results.configs.value", kafka: "1073741824", tidemark: "268435456"}

"`durability`, `copy_to_bucket`, `leader_racks`":
- {at: "CreateTopics.topics.configs", kafka: missing, tidemark: there}
- {at: 'DescribeConfigs.results[resourceName="$a"].configs[name="durability"]'}
- {at: 'DescribeConfigs.results[resourceName="$a"].configs[name="copy_to_bucket"]'}
- {at: 'DescribeConfigs.results[resourceName="$a"].configs[name="leader_racks"]'}

"Broker settings":
- {at: 'DescribeConfigs.results[resourceName="1"].configs[name="default.replication.factor"].value', kafka: "1", tidemark: "3"}
- {at: 'DescribeConfigs.results[resourceName="1"].configs[name="log.retention.ms"].value', kafka: null, tidemark: "604800000"}
- {at: 'DescribeConfigs.results[resourceName="1"].configs[name="offsets.retention.minutes"].value', kafka: "10080"}
- {at: 'DescribeConfigs.results[resourceName="$a"].configs[name="retention.ms"].synonyms*'}

"Setting documentation":
- {at: "DescribeConfigs.results.configs.documentation"}

"Group, logger and client metrics settings":
- {at: "DescribeConfigs.results.configs*", case: "DescribeConfigs: groups and clients"}

"Internal topics":
- {at: "CreateTopics.topics.errorCode", case: "CreateTopics: wrong names"}
- {at: "Metadata.topics", case: "Metadata: all topics"}
- {at: "Produce.responses.partitionResponses.errorCode", case: "Produce: a topic of the broker's own"}
- {at: "ListConfigResources.configResources", case: "ListConfigResources: topics"}

"Unknown operations on settings":
- {at: "IncrementalAlterConfigs.responses.errorCode", kafka: -1, tidemark: 42}

"Old API versions":
- {at: "ApiVersions.apiKeys.minVersion"}

"Topic names like `x_y` and `x.y`":
- {at: "CreateTopics.topics*", case: "CreateTopics: a name that differs by a dot from another"}

"`DeleteRecords` for a compacted topic":
- {at: "DeleteRecords.topics.partitions.*", case: "DeleteRecords: a compacted topic"}

"Metadata 10 and 11 by topic ID":
- {at: "Metadata.*", case: "Metadata: a topic by its id"}
- {at: "Metadata.*", case: "Metadata: a topic with a name and an id"}
- {at: "Metadata.*", case: "Metadata: an id that no topic has"}
- {at: "Metadata.*", case: "Metadata: neither name nor id"}

"Metadata of an auto-created topic":
- {at: "Metadata.topics.*", case: "Metadata: a topic that is made by asking"}
- {at: "Metadata.topics.*", case: "Metadata: two topics, one of which is missing"}

"Advertised APIs and features":
- {at: "ApiVersions.apiKeys", case: "ApiVersions: what there is", kafka: there, tidemark: missing}
- {at: "ApiVersions.finalizedFeatures*", case: "ApiVersions: what there is"}
- {at: "ApiVersions.supportedFeatures*", case: "ApiVersions: what there is"}

"Requests for controllers":
- {at: "DescribeCluster.*", case: "DescribeCluster: controllers, and nobody"}

"Client software names":
- {at: "ApiVersions.*", case: "ApiVersions: a client with a strange name"}
- {at: "ApiVersions.*", case: "ApiVersions: a client without a name"}

"Topic ID with `validate_only`":
- {at: "CreateTopics.topics.topicId", tidemark: "uuid:00000000000000000000000000000000"}

"`ListOffsets` with a duplicate partition":
- {at: "ListOffsets.topics.partitions", case: "ListOffsets: a partition twice"}

"A sequence gap right after a retriable error for the partition, on the same connection":
- {at: "Produce.responses.partitionResponses.errorCode", kafka: 45, tidemark: 5, case: "Produce: a gap behind a batch that can be retried"}
- {at: "Produce.responses.partitionResponses.logStartOffset", kafka: 0, tidemark: -1, case: "Produce: a gap behind a batch that can be retried"}

"A batch behind a new producer's first batch, which got a retriable error on the same connection":
- {at: "Produce.responses.partitionResponses.errorCode", kafka: 0, tidemark: 5, case: "Produce: a batch behind a first one that can be retried"}
- {at: "Produce.responses.partitionResponses.baseOffset", kafka: 0, tidemark: -1, case: "Produce: a batch behind a first one that can be retried"}
- {at: "Produce.responses.partitionResponses.logStartOffset", kafka: 0, tidemark: -1, case: "Produce: a batch behind a first one that can be retried"}
- {at: "Produce.responses.partitionResponses.errorCode", kafka: 45, tidemark: 0, case: "Produce: a batch behind a first one that can be retried"}
- {at: "Produce.responses.partitionResponses.baseOffset", kafka: -1, tidemark: 0, case: "Produce: a batch behind a first one that can be retried"}
- {at: "Produce.responses.partitionResponses.errorCode", kafka: 0, tidemark: 5, case: "Produce: a batch behind a first one whose topic was unknown"}
- {at: "Produce.responses.partitionResponses.baseOffset", kafka: 0, tidemark: -1, case: "Produce: a batch behind a first one whose topic was unknown"}
- {at: "Produce.responses.partitionResponses.logStartOffset", kafka: 0, tidemark: -1, case: "Produce: a batch behind a first one whose topic was unknown"}
- {at: "Produce.responses.partitionResponses.errorCode", kafka: 45, tidemark: 0, case: "Produce: a batch behind a first one whose topic was unknown"}
- {at: "Produce.responses.partitionResponses.baseOffset", kafka: -1, tidemark: 0, case: "Produce: a batch behind a first one whose topic was unknown"}

"An unknown idempotent producer that begins above sequence number 0, from `Produce` version 8":
- {at: "Produce.responses.partitionResponses.errorCode", kafka: 0, tidemark: 5, case: "Produce: an idempotent producer"}
- {at: "Produce.responses.partitionResponses.errorCode", kafka: 45, tidemark: 5, case: "Produce: an idempotent producer"}
- {at: "Produce.responses.partitionResponses.baseOffset", kafka: 0, tidemark: -1, case: "Produce: an idempotent producer"}
- {at: "Produce.responses.partitionResponses.logStartOffset", kafka: 0, tidemark: -1, case: "Produce: an idempotent producer"}

"`Produce` with several batches for a partition":
- {at: "Produce.responses.partitionResponses.*", kafka: 87, tidemark: 0, case: "Produce: damaged records"}
- {at: "Produce.responses.partitionResponses.*", kafka: -1, tidemark: 0, case: "Produce: damaged records"}

"Batches of an unknown format":
- {at: "Produce.responses.partitionResponses.errorCode", kafka: 2, tidemark: 87, case: "Produce: damaged records"}

"Timestamp in the response to a duplicate batch":
- {at: "Produce.responses.partitionResponses.logAppendTimeMs", kafka: now, tidemark: -1}

"Empty group ID":
- {at: "OffsetCommit.topics.partitions.errorCode", case: "OffsetCommit: no group"}

"Members of a deleted group":
- {at: "OffsetCommit.topics.partitions.errorCode", case: "OffsetCommit: a member that nobody knows"}
- {at: "OffsetFetch.groups.*", case: "OffsetFetch: a member that nobody knows"}
- {at: "TxnOffsetCommit.topics.partitions.errorCode", case: "TxnOffsetCommit: a member that nobody knows"}

"Groups with server-side assignment":
- {at: "ConsumerGroupDescribe.groups.assignmentEpoch"}
- {at: "ConsumerGroupDescribe.groups.groupEpoch"}
- {at: "ConsumerGroupDescribe.groups.members.memberEpoch"}
- {at: "ConsumerGroupHeartbeat.heartbeatIntervalMs"}
- {at: "ConsumerGroupHeartbeat.memberEpoch"}

"`CurrentLeader` without a leader change":
- {at: "ShareAcknowledge.responses.partitions.currentLeader.leaderEpoch", kafka: 0, tidemark: -1}
- {at: "ShareAcknowledge.responses.partitions.currentLeader.leaderId", kafka: 0, tidemark: -1}
- {at: "ShareFetch.responses.partitions.currentLeader.leaderEpoch", kafka: 0, tidemark: -1}
- {at: "ShareFetch.responses.partitions.currentLeader.leaderId", kafka: 0, tidemark: -1}

"Invalid acknowledgements":
- {at: "ShareAcknowledge.responses.partitions.errorCode", kafka: 42, tidemark: 121, case: "ShareAcknowledge: a huge range"}
- {at: "ShareAcknowledge.responses.partitions.errorCode", kafka: 121, tidemark: 42, case: "ShareAcknowledge: malformed ranges"}
