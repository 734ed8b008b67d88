records from the start:
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one, k=two]}]}]}
- given: true
  AlterShareGroupOffsets@0: {groupId: $g, topics: [{topicName: $a, partitions: [{partitionIndex: 0, startOffset: 0}]}]}
- ShareFetch:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 0
    maxWaitMs: 5000
    minBytes: 1
    maxBytes: 1000000
    maxRecords: 10
    batchSize: 10
    topics: [{topicId: <topicId>, partitions: [{partitionIndex: 0}]}]

without a session:
- topic: $a
- ShareFetch:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 3
    maxWaitMs: 5000
    minBytes: 1
    maxBytes: 1000000
    maxRecords: 10
    batchSize: 10
    topics: [{topicId: <topicId>, partitions: [{partitionIndex: 0}]}]

a wrong epoch:
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one, k=two]}]}]}
- given: true
  AlterShareGroupOffsets@0: {groupId: $g, topics: [{topicName: $a, partitions: [{partitionIndex: 0, startOffset: 0}]}]}
- given: true
  ShareFetch@1:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 0
    maxWaitMs: 5000
    minBytes: 1
    maxBytes: 1000000
    maxRecords: 10
    batchSize: 10
    topics: [{topicId: <topicId>, partitions: [{partitionIndex: 0}]}]
- ShareFetch:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 7
    maxWaitMs: 5000
    minBytes: 1
    maxBytes: 1000000
    maxRecords: 10
    batchSize: 10
    topics: [{topicId: <topicId>, partitions: [{partitionIndex: 0}]}]
