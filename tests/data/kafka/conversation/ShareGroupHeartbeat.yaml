invalid requests:
- ShareGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: 0, subscribedTopicNames: []}
- ShareGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: -5}

a member that is unknown:
- topic: $a
- given: true
  Produce@9: {acks: -1, timeoutMs: 15000, topicData: [{name: $a, partitionData: [{index: 0, records: [one, k=two]}]}]}
- given: true
  AlterShareGroupOffsets@0: {groupId: $g, topics: [{topicName: $a, partitions: [{partitionIndex: 0, startOffset: 0}]}]}
- ShareGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: 4}

the name of a consumer group:
- topic: $a
- given: true
  OffsetCommit@7:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}]}]
- ShareGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: 0, subscribedTopicNames: [$a]}
