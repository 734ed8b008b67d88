an offset in a transaction:
- versions: 0-5
- topic: $a
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- given: true
  AddOffsetsToTxn@3: {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, groupId: $g}
- TxnOffsetCommit:
    transactionalId: $t
    groupId: $g
    producerId: <producerId>
    producerEpoch: <producerEpoch>
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}, {partitionIndex: 7, committedOffset: 5}]}]
- OffsetFetch@7: {groupId: $g, requireStable: true, topics: [{name: $a, partitionIndexes: [0]}]}
- given: true
  EndTxn@3: {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, committed: true}
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- OffsetFetch@7: {groupId: $g, requireStable: true, topics: [{name: $a, partitionIndexes: [0]}]}

a member that nobody knows:
- versions: 3-5
- topic: $a
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- given: true
  AddOffsetsToTxn@3: {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, groupId: $g}
- TxnOffsetCommit:
    transactionalId: $t
    groupId: $g
    producerId: <producerId>
    producerEpoch: <producerEpoch>
    generationIdOrMemberEpoch: 3
    memberId: $nobody
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}]}]

a transaction that was open for too long:
- versions: 5
- topic: $a
- given: true
  as: late
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 100}
- given: true
  AddPartitionsToTxn@3:
    v3AndBelowTransactionalId: $t
    v3AndBelowProducerId: <late.producerId>
    v3AndBelowProducerEpoch: <late.producerEpoch>
    v3AndBelowTopics: [{name: $a, partitions: [0]}]
- DescribeTransactions@0: {transactionalIds: [$t]}
  until: CompleteAbort
- Produce@12:
    transactionalId: $t
    acks: -1
    timeoutMs: 15000
    topicData:
    - name: $a
      partitionData:
      - index: 0
        records:
        - {values: [one], producerId: <late.producerId>, producerEpoch: <late.producerEpoch>, baseSequence: 0, isTransactional: true}
- TxnOffsetCommit:
    transactionalId: $t
    groupId: $g
    producerId: <late.producerId>
    producerEpoch: <late.producerEpoch>
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}]}]

a negative offset from a member id without an epoch:
- versions: 3-5
- topic: $a
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- given: true
  AddOffsetsToTxn@3: {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, groupId: $g}
- TxnOffsetCommit:
    transactionalId: $t
    groupId: $g
    producerId: <producerId>
    producerEpoch: <producerEpoch>
    generationIdOrMemberEpoch: -1
    memberId: $generated
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: -2}]}]
- given: true
  EndTxn@3: {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, committed: true}
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- OffsetFetch@7: {groupId: $g, requireStable: true, topics: [{name: $a, partitionIndexes: [0]}]}

topics by id:
- versions: 6+
- topic: $a
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- given: true
  AddOffsetsToTxn@3: {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, groupId: $g}
- TxnOffsetCommit:
    transactionalId: $t
    groupId: $g
    producerId: <producerId>
    producerEpoch: <producerEpoch>
    topics:
    - {topicId: <topicId>, partitions: [{partitionIndex: 0, committedOffset: 5}, {partitionIndex: 7, committedOffset: 5}]}
    - {topicId: "uuid:00000000000000000000000000000077", partitions: [{partitionIndex: 0, committedOffset: 5}]}
- given: true
  EndTxn@3: {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, committed: true}
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- OffsetFetch@7: {groupId: $g, requireStable: true, topics: [{name: $a, partitionIndexes: [0]}]}

a member with the wrong epoch:
- versions: 5+
- topic: $a
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- given: true
  ConsumerGroupHeartbeat@1:
    {groupId: $g, memberId: $m, memberEpoch: 0, rebalanceTimeoutMs: 10000, subscribedTopicNames: [$a], topicPartitions: []}
- TxnOffsetCommit:
    transactionalId: $t
    groupId: $g
    producerId: <producerId>
    producerEpoch: <producerEpoch>
    generationIdOrMemberEpoch: 99
    memberId: $m
    topics: [{name: $a, topicId: <topicId>, partitions: [{partitionIndex: 0, committedOffset: 5}]}]

a fenced producer:
- topic: $a
- given: true
  as: old
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- TxnOffsetCommit:
    transactionalId: $t
    groupId: $g
    producerId: <old.producerId>
    producerEpoch: <old.producerEpoch>
    topics: [{name: $a, topicId: <topicId>, partitions: [{partitionIndex: 0, committedOffset: 5}]}]
