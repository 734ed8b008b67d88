the first records, all, and too many:
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one, two, three]}]}]}
- DeleteRecords: {topics: [{name: $a, partitions: [{partitionIndex: 0, offset: 1}]}], timeoutMs: 15000}
- DeleteRecords: {topics: [{name: $a, partitions: [{partitionIndex: 0, offset: 0}]}], timeoutMs: 15000}
- DeleteRecords: {topics: [{name: $a, partitions: [{partitionIndex: 0, offset: -1}]}], timeoutMs: 15000}
- DeleteRecords: {topics: [{name: $a, partitions: [{partitionIndex: 0, offset: 9}]}], timeoutMs: 15000}
- DeleteRecords: {topics: [{name: $a, partitions: [{partitionIndex: 0, offset: -2}]}], timeoutMs: 15000}

what is missing:
- topic: $a
- DeleteRecords:
    topics:
    - {name: $a, partitions: [{partitionIndex: 7, offset: 0}]}
    - {name: $b, partitions: [{partitionIndex: 0, offset: 0}]}
    timeoutMs: 15000

a compacted topic:
- given: true
  CreateTopics@7:
    topics: [{name: $a, numPartitions: 1, replicationFactor: 1, configs: [{name: cleanup.policy, value: compact}]}]
    timeoutMs: 15000
- given: true
  ListOffsets@1: {replicaId: -1, topics: [{name: $a, partitions: [{partitionIndex: 0, timestamp: -1}]}]}
- DeleteRecords: {topics: [{name: $a, partitions: [{partitionIndex: 0, offset: 0}]}], timeoutMs: 15000}

a timeout of zero:
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one, two]}]}]}
- DeleteRecords: {topics: [{name: $a, partitions: [{partitionIndex: 0, offset: 1}]}], timeoutMs: 0}
