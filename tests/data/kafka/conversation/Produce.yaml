two records and two more:
- topic: $a
- versions: 3-12
- Produce: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one, two]}]}]}
- Produce: {acks: 1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [three, four]}]}]}

a topic by its id:
- versions: 13+
- topic: $a
- Produce: {acks: -1, timeoutMs: 15000, topicData: [{topicId: <topicId>, partitionData: [{index: 0, records: [one]}]}]}

an id that no topic has:
- versions: 13+
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{topicId: "uuid:00000000000000000000000000000077", partitionData: [{index: 0, records: [one]}]}]

a topic and a partition that are missing:
- versions: 3-12
- topic: $a
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - {name: $a, partitionData: [{index: 0, records: [one]}, {index: 7, records: [one]}, {index: -1, records: [one]}]}
    - {name: $b, partitionData: [{index: 0, records: [one]}]}

an acks that is none:
- versions: 3-12
- topic: $a
- Produce: {acks: 2, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one]}]}]}

no acks:
- versions: 3-12
- topic: $a
- Produce: {acks: 0, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one]}]}]}
- Fetch@12:
    maxWaitMs: 5000
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics: [{topic: $a, partitions: [{partition: 0, fetchOffset: 0, partitionMaxBytes: 1000000}]}]

no acks, for a topic that is missing:
- versions: 3-12
- Produce: {acks: 0, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one]}]}]}
- ApiVersions@0: {}

damaged records:
- versions: 3-12
- topic: $a
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: [{values: [one], crc: 7}]}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: [{values: [one], magic: 1}]}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: [{values: [one], magic: 3}]}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: [{values: [one], missing: 3}]}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: []}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: [{values: [one]}, {values: [two]}]}]}]

a record of the future:
- versions: 3-12
- topic: {$a: 2}
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData:
      - {index: 0, records: [{values: [one], timestamp: 4000000000000}]}
      - {index: 1, records: [{values: [one], timestamp: -1}]}

an idempotent producer:
- versions: 3-12
- topic: {$a: 3}
- given: true
  InitProducerId@2: {transactionalId: null, transactionTimeoutMs: 60000}
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData:
      - {index: 0, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 0}]}
      - {index: 1, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 5}]}
- Produce: # the first once more, one that leaves a gap, and an epoch that nobody has
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData:
      - {index: 0, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 0}]}
      - {index: 1, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 9}]}
      - {index: 2, records: [{values: [one], producerId: <producerId>, producerEpoch: 3, baseSequence: 0}]}

a compacted topic, without a key:
- versions: 3-12
- given: true
  CreateTopics@7:
    topics: [{name: $a, numPartitions: 1, replicationFactor: 1, configs: [{name: cleanup.policy, value: compact}]}]
    timeoutMs: 15000
- given: true
  ListOffsets@1: {replicaId: -1, topics: [{name: $a, partitions: [{partitionIndex: 0, timestamp: -1}]}]}
- Produce: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one]}]}]}
- Produce: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [a=one]}]}]}

a topic of the broker's own:
- versions: 3-12
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: __consumer_offsets, partitionData: [{index: 0, records: [a=one]}]}]

no topics:
- Produce: {acks: -1, timeoutMs: 15000, topicData: []}

a fenced producer:
- topic: $a
- given: true
  as: old
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- Produce:
    transactionalId: $t
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      topicId: <topicId>
      partitionData:
      - index: 0
        records:
        - {values: [one], producerId: <old.producerId>, producerEpoch: <old.producerEpoch>, baseSequence: 0, isTransactional: true}

a timeout of zero:
- versions: 9
- topic: $a
- Produce: {acks: -1, timeoutMs: 0, topicData: [{name: $a, partitionData: [{index: 0, records: [one]}]}]}

a gap behind a batch that can be retried:
- versions: 9
- topic: $a
- given: true
  InitProducerId@4: {transactionalId: null, transactionTimeoutMs: 60000}
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 0}]}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData: [{index: 0, records: [{values: [two], producerId: <producerId>, producerEpoch: 0, baseSequence: 1, crc: 7}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: [{values: [three], producerId: <producerId>, producerEpoch: 0, baseSequence: 2}]}]}]

a batch behind a first one that can be retried:
- versions: 9
- topic: $a
- given: true
  InitProducerId@4: {transactionalId: null, transactionTimeoutMs: 60000}
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData: [{index: 0, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 0, crc: 7}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData: [{index: 0, records: [{values: [two], producerId: <producerId>, producerEpoch: 0, baseSequence: 1}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData: [{index: 0, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 0}]}]

a batch behind a first one whose topic was unknown:
- versions: 9
- given: true
  InitProducerId@4: {transactionalId: null, transactionTimeoutMs: 60000}
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData: [{index: 0, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 0}]}]
- topic: $a
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData: [{index: 0, records: [{values: [two], producerId: <producerId>, producerEpoch: 0, baseSequence: 1}]}]
- Produce:
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData: [{index: 0, records: [{values: [one], producerId: <producerId>, producerEpoch: 0, baseSequence: 0}]}]
