a member:
- topic: {$a: 2}
- given: true # the coordinator knows the topic
  OffsetCommit@7:
    groupId: $w
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 0}]}]
- ConsumerGroupHeartbeat:
    groupId: $g
    memberId: $m
    memberEpoch: 0
    rebalanceTimeoutMs: 10000
    subscribedTopicNames: [$a]
    topicPartitions: []
- ConsumerGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: 99}
- ConsumerGroupHeartbeat: {groupId: $g, memberId: $nobody, memberEpoch: 1}
- ConsumerGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: -1}

a topic that is missing:
- ConsumerGroupHeartbeat:
    groupId: $g
    memberId: $m
    memberEpoch: 0
    rebalanceTimeoutMs: 10000
    subscribedTopicNames: [$a]
    topicPartitions: []

what a first heartbeat must have:
- ConsumerGroupHeartbeat: {groupId: "", memberId: $m, memberEpoch: 0, rebalanceTimeoutMs: 10000, subscribedTopicNames: [$a], topicPartitions: []}
- ConsumerGroupHeartbeat: {groupId: $g, memberId: "", memberEpoch: 1}
- ConsumerGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: 0, rebalanceTimeoutMs: -1, subscribedTopicNames: [$a], topicPartitions: []}
- ConsumerGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: 0, rebalanceTimeoutMs: 10000, subscribedTopicNames: null, topicPartitions: []}
- ConsumerGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: 0, rebalanceTimeoutMs: 10000, subscribedTopicNames: [$a], topicPartitions: null}
- ConsumerGroupHeartbeat:
    groupId: $g
    memberId: $m
    memberEpoch: 0
    rebalanceTimeoutMs: 10000
    subscribedTopicNames: [$a]
    serverAssignor: strange
    topicPartitions: []

a member by pattern:
- versions: 1+
- topic: $a
- ConsumerGroupHeartbeat:
    groupId: $g
    memberId: $m
    memberEpoch: 0
    rebalanceTimeoutMs: 10000
    subscribedTopicRegex: "["
    topicPartitions: []

a group of the classic protocol:
- given: true
  JoinGroup@3:
    groupId: $g
    sessionTimeoutMs: 10000
    rebalanceTimeoutMs: 10000
    memberId: ""
    protocolType: connect
    protocols: [{name: range, metadata: a}]
- ConsumerGroupHeartbeat:
    groupId: $g
    memberId: $m
    memberEpoch: 0
    rebalanceTimeoutMs: 10000
    subscribedTopicNames: [$a]
    topicPartitions: []

an assignment that is taken back before the member has applied it:
- topic: $a
- given: true # the coordinator knows the topic
  OffsetCommit@7:
    groupId: $w
    generationIdOrMemberEpoch: -1
    memberId: ""
    topics: [{name: $a, partitions: [{partitionIndex: 0, committedOffset: 0}]}]
- ConsumerGroupHeartbeat:
    groupId: $g
    memberId: $m
    memberEpoch: 0
    rebalanceTimeoutMs: 10000
    subscribedTopicNames: [$a]
    topicPartitions: []
- ConsumerGroupHeartbeat: {groupId: $g, memberId: $m, memberEpoch: <memberEpoch>, subscribedTopicNames: [$b], topicPartitions: []}
