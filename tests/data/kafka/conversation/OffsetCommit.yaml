by nobody in particular:
- versions: 2-9
- topic: $a
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5, committedMetadata: here}]}]
- OffsetFetch@7: {groupId: $g, topics: [{name: $a, partitionIndexes: [0]}]}

by the id of the topic:
- versions: 10+
- topic: $a
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics: [{topicId: <topicId>, partitions: [{partitionIndex: 0, committedOffset: 5, committedMetadata: here}]}]

what is missing:
- versions: 2-9
- topic: $a
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics:
    - {name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}, {partitionIndex: 7, committedOffset: 5}]}
    - {name: $b, partitions: [{partitionIndex: 0, committedOffset: 5}]}

negative offsets:
- versions: 2-9
- topic: {$a: 2}
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics:
    - {name: $a, partitions: [{partitionIndex: 0, committedOffset: -1}, {partitionIndex: 1, committedOffset: -2}]}
- OffsetFetch@7: {groupId: $g, topics: [{name: $a, partitionIndexes: [0, 1]}]}

a member that nobody knows:
- versions: 2-9
- topic: $a
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: 3
    memberId: $nobody
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}]}]

no group:
- versions: 2-9
- topic: $a
- OffsetCommit:
    groupId: ""
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}]}]

metadata that is null:
- versions: 2-9
- topic: $a
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5, committedMetadata: null}]}]
- OffsetFetch@7: {groupId: $g, topics: [{name: $a, partitionIndexes: [0]}]}

no topics:
- OffsetCommit: {groupId: $g, generationIdOrMemberEpoch: -1, memberId: "", topics: []}

a member id without an epoch:
- versions: 2-9
- topic: $a
- OffsetCommit: # creates the group
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: $generated
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}]}]
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: $generated
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 6}]}]
- OffsetFetch@9:
    groups: [{groupId: $g, memberId: $generated, memberEpoch: -1, topics: [{name: $a, partitionIndexes: [0]}]}]

a member id without an epoch, while the group has a member and after it left:
- versions: 9
- topic: $a
- given: true
  ConsumerGroupHeartbeat@1:
    {groupId: $g, memberId: $m, memberEpoch: 0, rebalanceTimeoutMs: 10000, subscribedTopicNames: [$a], topicPartitions: []}
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: $generated
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 5}]}]
- given: true
  ConsumerGroupHeartbeat@1: {groupId: $g, memberId: $m, memberEpoch: -1}
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: $generated
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 6}]}]
- OffsetFetch@7: {groupId: $g, topics: [{name: $a, partitionIndexes: [0]}]}

negative offsets with metadata:
- versions: 9
- topic: {$a: 3}
- OffsetCommit:
    groupId: $g
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics:
    - name: $a
      partitions:
      - {partitionIndex: 0, committedOffset: -1, committedMetadata: latest}
      - {partitionIndex: 1, committedOffset: -2, committedMetadata: earliest}
      - {partitionIndex: 2, committedOffset: -1001}
- OffsetFetch@7: {groupId: $g, topics: null}
