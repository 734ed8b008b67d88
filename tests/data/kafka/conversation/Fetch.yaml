from the beginning:
- versions: 4-12
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one, k=two]}]}]}
- Fetch:
    maxWaitMs: 100
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics: [{topic: $a, partitions: [{partition: 0, fetchOffset: 0, partitionMaxBytes: 1000000}]}]

by the id of the topic:
- versions: 13+
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one, k=two]}]}]}
- Fetch:
    maxWaitMs: 100
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics: [{topicId: <topicId>, partitions: [{partition: 0, fetchOffset: 0, partitionMaxBytes: 1000000}]}]

an id that no topic has:
- versions: 13+
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics:
    - topicId: "uuid:00000000000000000000000000000077"
      partitions: [{partition: 0, fetchOffset: 0, partitionMaxBytes: 1000000}]

from the end, and beyond it:
- versions: 4-12
- topic: {$a: 3}
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics:
    - topic: $a
      partitions:
      - {partition: 0, fetchOffset: 0, partitionMaxBytes: 1000000}
      - {partition: 1, fetchOffset: 7, partitionMaxBytes: 1000000}
      - {partition: 2, fetchOffset: -1, partitionMaxBytes: 1000000}

what is missing:
- versions: 4-12
- topic: $a
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics:
    - {topic: $a, partitions: [{partition: 7, fetchOffset: 0, partitionMaxBytes: 1000000}]}
    - {topic: $b, partitions: [{partition: 0, fetchOffset: 0, partitionMaxBytes: 1000000}]}

fewer bytes than a batch has:
- versions: 4-12
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one]}]}]}
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [two]}]}]}
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1
    sessionEpoch: -1
    topics: [{topic: $a, partitions: [{partition: 0, fetchOffset: 0, partitionMaxBytes: 1}]}]

a session:
- versions: 7-12
- topic: $a
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1000000
    sessionId: 0
    sessionEpoch: 0
    topics: [{topic: $a, partitions: [{partition: 0, fetchOffset: 0, partitionMaxBytes: 1000000}]}]

a session that nobody has:
- versions: 7-12
- topic: $a
- Fetch: {maxWaitMs: 0, minBytes: 1, maxBytes: 1000000, sessionId: 77, sessionEpoch: 3, topics: []}

a wrong epoch of the leader:
- versions: 9-12
- topic: $a
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics:
    - topic: $a
      partitions: [{partition: 0, currentLeaderEpoch: 99, fetchOffset: 0, partitionMaxBytes: 1000000}]

a log that went another way:
- versions: 12
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one]}]}]}
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics:
    - topic: $a
      partitions: [{partition: 0, fetchOffset: 9, lastFetchedEpoch: 0, partitionMaxBytes: 1000000}]

no topics:
- Fetch: {maxWaitMs: 0, minBytes: 1, maxBytes: 1000000, sessionEpoch: -1, topics: []}

uncommitted records of an open transaction:
- versions: 4-12
- topic: $a
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one]}]}]}
- given: true
  Produce@12:
    transactionalId: $t
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData:
      - index: 0
        records:
        - {values: [two], producerId: <producerId>, producerEpoch: <producerEpoch>, baseSequence: 0, isTransactional: true}
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics: [{topic: $a, partitions: [{partition: 0, fetchOffset: 2, partitionMaxBytes: 1000000}]}]

the epoch of the last fetched record:
- versions: 12
- topic: {$a: 3}
- given: true
  Produce@9:
    acks: -1
    timeoutMs: 15000
    topicData: [{name: $a, partitionData: [{index: 0, records: [one, two]}, {index: 1, records: [one]}, {index: 2, records: [one]}]}]
- Fetch:
    maxWaitMs: 0
    minBytes: 1
    maxBytes: 1000000
    sessionEpoch: -1
    topics:
    - topic: $a
      partitions:
      - {partition: 0, fetchOffset: 1, lastFetchedEpoch: 0, partitionMaxBytes: 1000000}
      - {partition: 1, fetchOffset: 2, lastFetchedEpoch: 0, partitionMaxBytes: 1000000}
      - {partition: 2, fetchOffset: 1, lastFetchedEpoch: 7, partitionMaxBytes: 1000000}
