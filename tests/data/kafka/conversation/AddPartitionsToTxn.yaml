partitions that are there, and one that is missing:
- versions: 0-3
- topic: $a
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- AddPartitionsToTxn:
    v3AndBelowTransactionalId: $t
    v3AndBelowProducerId: <producerId>
    v3AndBelowProducerEpoch: <producerEpoch>
    v3AndBelowTopics: [{name: $a, partitions: [0]}]
- AddPartitionsToTxn:
    v3AndBelowTransactionalId: $t
    v3AndBelowProducerId: <producerId>
    v3AndBelowProducerEpoch: <producerEpoch>
    v3AndBelowTopics: [{name: $a, partitions: [0, 7]}, {name: $b, partitions: [0]}]

producers that are none:
- versions: 0-3
- topic: $a
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- AddPartitionsToTxn:
    v3AndBelowTransactionalId: $t
    v3AndBelowProducerId: <producerId>
    v3AndBelowProducerEpoch: 9
    v3AndBelowTopics: [{name: $a, partitions: [0]}]
- AddPartitionsToTxn:
    v3AndBelowTransactionalId: $t
    v3AndBelowProducerId: 123456
    v3AndBelowProducerEpoch: 0
    v3AndBelowTopics: [{name: $a, partitions: [0]}]
- AddPartitionsToTxn:
    v3AndBelowTransactionalId: $u
    v3AndBelowProducerId: 123456
    v3AndBelowProducerEpoch: 0
    v3AndBelowTopics: [{name: $a, partitions: [0]}]
- AddPartitionsToTxn:
    v3AndBelowTransactionalId: ""
    v3AndBelowProducerId: 123456
    v3AndBelowProducerEpoch: 0
    v3AndBelowTopics: [{name: $a, partitions: [0]}]

several transactions, as brokers send them:
- versions: 4+
- topic: {$a: 2}
- given: true
  InitProducerId@2: {transactionalId: $t, transactionTimeoutMs: 60000}
- AddPartitionsToTxn:
    transactions:
    - {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, verifyOnly: false, topics: [{name: $a, partitions: [0]}]}
    - {transactionalId: $u, producerId: <producerId>, producerEpoch: <producerEpoch>, verifyOnly: false, topics: [{name: $a, partitions: [0]}]}
- AddPartitionsToTxn:
    transactions:
    - {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, verifyOnly: true, topics: [{name: $a, partitions: [0, 1]}]}
- AddPartitionsToTxn:
    transactions:
    - {transactionalId: $t, producerId: <producerId>, producerEpoch: 9, verifyOnly: true, topics: [{name: $a, partitions: [0]}]}
- AddPartitionsToTxn:
    transactions:
    - {transactionalId: $t, producerId: <producerId>, producerEpoch: <producerEpoch>, verifyOnly: false, topics: [{name: $a, partitions: [1, 7]}]}
