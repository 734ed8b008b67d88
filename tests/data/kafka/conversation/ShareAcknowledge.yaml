an accept and a reject:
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
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 1
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 0, lastOffset: 1, acknowledgeTypes: [1, 3]}

malformed ranges:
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
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 1
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 1, lastOffset: 0, acknowledgeTypes: [1]}
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 2
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 0, lastOffset: 1, acknowledgeTypes: [1]}
        - {firstOffset: 1, lastOffset: 1, acknowledgeTypes: [1]}
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 3
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 0, lastOffset: 1, acknowledgeTypes: [1, 1, 1]}
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 4
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 0, lastOffset: 1, acknowledgeTypes: [9]}
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 5
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 0, lastOffset: 1, acknowledgeTypes: []}

a huge range:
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
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 1
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 0, lastOffset: 4000000000000000000, acknowledgeTypes: [1]}

without a session:
- topic: $a
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 1
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 0, lastOffset: 0, acknowledgeTypes: [1]}
- ShareAcknowledge:
    groupId: $g
    memberId: AAAAAAAAAAAAAAAAAAAAAQ
    shareSessionEpoch: 0
    topics:
    - topicId: <topicId>
      partitions:
      - partitionIndex: 0
        acknowledgementBatches:
        - {firstOffset: 0, lastOffset: 0, acknowledgeTypes: [1]}
