//! Sample messages for cluster operations and for traffic between nodes.

use tidemark_protocol::{DirectoryId, ErrorCode, api::Api, frame::FrameKind, messages::*};

use super::samples::{PARTITION, Sample, api, encoded, failure, header, part};

const VOTER: VoterId = VoterId { node: 1, directory: DirectoryId([7; 16]) };
const OTHER: VoterId = VoterId { node: 2, directory: DirectoryId([8; 16]) };

/// Requests of clients, from `describe_quorum` on.
pub(crate) fn operations(all: &mut Vec<Sample>) {
    quorum(all);
    moves(all);
    history(all);
    damage(all);
    health(all);
    addresses(all);
    elections(all);
    bucket(all);
    mirrors(all);
    registry(all);
    topic_defaults(all);
    balancing(all);
    let elect = ElectLeadersRequest {
        election: Election::Transfer,
        partitions: vec![PARTITION],
        to: Some(2),
        timeout_ms: 30_000,
    };
    let outcomes = vec![(PARTITION, Ok(2)), (PARTITION, Err(failure()))];
    api(all, &elect, ElectLeadersResponse { partitions: outcomes });

    let progress = ReplicaProgress {
        broker: 2,
        log_end_offset: Some(90),
        flushed_offset: Some(80),
        lag_bytes: 1 << 20,
        lag_ms: 150,
        in_sync: true,
    };
    let replicas = PartitionReplicas {
        leader_epoch: 3,
        log_start_offset: 5,
        high_watermark: 90,
        log_end_offset: 100,
        size_bytes: 1 << 30,
        replicas: vec![progress],
        offloaded_bytes: Some(0),
    };
    part(all, &progress);
    part(all, &replicas);
    let answer = DescribeReplicasResponse { partitions: vec![Ok(replicas), Err(failure())] };
    api(all, &DescribeReplicasRequest { partitions: vec![PARTITION] }, answer);
}

fn quorum(all: &mut Vec<Sample>) {
    let member = QuorumMember {
        id: VOTER,
        is_voter: true,
        address: "127.0.0.1:9092".to_owned(),
        log_end_index: 41,
        is_alive: true,
    };
    part(all, &VOTER);
    part(all, &member);
    let node = NodeLevel::new(1, Some(3));
    let levels = FeatureLevels::new(2, vec![node]);
    part(all, &node);
    part(all, &levels);
    let quorum = DescribeQuorumResponse {
        leader: 1,
        term: 2,
        committed_index: 40,
        log_end_index: 41,
        members: vec![member],
        levels: Some(levels),
    };
    api(all, &DescribeQuorumRequest { include_levels: true }, quorum);
    api(all, &PinLevelRequest::new(true, 30_000), PinLevelResponse::new(5));
    api(all, &RaiseLevelRequest::new(4, 30_000), RaiseLevelResponse::new(4));
    let add =
        ChangeQuorumRequest { node: 2, add_at: Some("b:9092".to_owned()), timeout_ms: 30_000 };
    api(all, &add, ChangeQuorumResponse { voters: vec![VOTER, OTHER] });
}

fn moves(all: &mut Vec<Sample>) {
    let (validate_only, timeout_ms) = (false, 30_000);
    let drain =
        ChangeBrokerRequest { broker: 3, change: BrokerChange::Drain, validate_only, timeout_ms };
    api(all, &drain, ChangeBrokerResponse { replicas: 12 });

    let here = PartitionMove { partition: PARTITION, replicas: Some(vec![2, 3]) };
    part(all, &here);
    let reassign = ReassignPartitionsRequest {
        moves: vec![here, PartitionMove { partition: PARTITION, replicas: None }],
        throttle_bytes_per_second: Some(50 << 20),
        validate_only,
        timeout_ms,
    };
    let answer = ReassignPartitionsResponse { moves: vec![Ok(()), Err(failure())] };
    api(all, &reassign, answer);

    let planned = PlannedMove {
        topic: "clicks".to_owned(),
        partition: PARTITION,
        from: vec![1, 2],
        to: vec![2, 3],
    };
    part(all, &planned);
    let plan = PlanMovesRequest {
        goal: PlanGoal::Place,
        topics: vec!["clicks".to_owned()],
        partitions: vec![PARTITION],
        brokers: vec![2, 3],
        replication_factor: Some(2),
    };
    api(all, &plan, PlanMovesResponse { moves: vec![planned], stuck: vec![PARTITION] });
}

/// Messages between nodes.
pub(crate) fn nodes(all: &mut Vec<Sample>) {
    let read = ReadReplicaRequest::new(PARTITION, 40..42, false);
    api(all, &read, ReadReplicaResponse::default());
    controllers(all);
    replication(all);
}

fn controllers(all: &mut Vec<Sample>) {
    let cluster_id = "demo".to_owned();
    let message = QuorumMessageRequest { cluster_id: cluster_id.clone(), from: VOTER, to: OTHER };
    // There is no response.
    header(all, Api::QuorumMessage, FrameKind::Request, &message);
    let (node, directory, controllers) = (VOTER.node, VOTER.directory, vec![1, 2, 3]);
    let hello = QuorumHelloRequest {
        node,
        directory,
        cluster_id: cluster_id.clone(),
        controllers: controllers.clone(),
    };
    let answer = QuorumHelloResponse {
        node: OTHER.node,
        directory: OTHER.directory,
        cluster_id: cluster_id.clone(),
        controllers,
        voters: Some(vec![VOTER, OTHER]),
        is_controller: true,
    };
    api(all, &hello, answer);
    let command = ControllerCommandRequest { command: vec![1, 2, 3], timeout_ms: 30_000 };
    api(all, &command, ControllerCommandResponse { answer: vec![4, 5], metadata_index: 41 });
    let heartbeat = HeartbeatRequest {
        broker_id: 1,
        broker_epoch: 7,
        metadata_index: 41,
        wanted: WantedState::Active,
        supports_access: true,
    };
    api(all, &heartbeat, HeartbeatResponse { fenced: false, may_shut_down: false });

    let entry = MetadataEntry { index: 40, term: 2, record_bytes: 90 };
    let snapshot = MetadataSnapshot { index: 40, term: 2 };
    part(all, &entry);
    part(all, &snapshot);
    let fetch = FetchMetadataRequest {
        node: 3,
        from_index: 40,
        previous_term: 2,
        max_wait_ms: 500,
        snapshot_position: Some(0),
    };
    let fetched = FetchMetadataResponse {
        cluster_id,
        leader: Some(1),
        term: 2,
        committed_index: 41,
        entries: vec![entry],
        snapshot: Some(snapshot),
        payload_crc: 0x1234_5678,
        snapshot_bytes: Some(5_000_000),
    };
    api(all, &fetch, fetched);
    header(
        all,
        Api::Introduce,
        FrameKind::Request,
        &IntroduceRequest::new(3, "demo".to_owned(), 3),
    );
}

pub(crate) fn refusals() -> [ReplicaRefusal; 3] {
    [
        ReplicaRefusal::Diverging { epoch: 3, end_offset: 90 },
        ReplicaRefusal::OutOfRange { log_start_offset: 5, log_end_offset: 90 },
        ReplicaRefusal::Error { code: ErrorCode::NotLeader },
    ]
}

fn replication(all: &mut Vec<Sample>) {
    let cluster_id = "demo".to_owned();
    let replicate =
        ReplicateRequest { cluster_id, broker_id: 2, broker_epoch: 7, leader_id: 1, index: 1 };
    api(all, &replicate, ReplicateResponse { streams_max: 16 });
    let position = Position {
        leader_epoch: 3,
        round: 9,
        fetch_offset: 90,
        flushed_offset: 80,
        last_fetched_epoch: Some(2),
        log_start_offset: 5,
    };
    let of_one = ReplicaPosition { partition: PARTITION, position };
    part(all, &position);
    part(all, &of_one);
    let positions = ReplicaPositionsRequest::new(1, vec![of_one], vec![true])
        .with_unconfirmed_ends([1].into_iter());
    // There is no response.
    header(all, Api::ReplicaPositions, FrameKind::Request, &positions);

    let push = ReplicaPush {
        partition: PARTITION,
        leader_epoch: 3,
        round: 9,
        high_watermark: 90,
        log_start_offset: 5,
        batch_bytes: 77,
        refusal: None,
        removals_end: 40,
    };
    part(all, &push);
    let refused =
        refusals().map(|refusal| ReplicaPush { batch_bytes: 0, refusal: Some(refusal), ..push });
    let pushed = ReplicaPushHeader {
        partitions: [&[push][..], &refused].concat(),
        headers_crcs: vec![0x1234_5678, 0, 0, 0],
        deleted_below: vec![Some(2), None],
        deleted_markers: vec![(4, 5)],
    };
    header(all, Api::Replicate, FrameKind::Push, &pushed);
}

#[test]
fn fields_that_came_later_may_be_missing() {
    // A broker and a partition as a build wrote them that knew nothing of clusters.
    let broker = encoded(&(1, "a", 9092, None::<&str>, false));
    let broker: BrokerMetadata = tidemark_protocol::messagepack::decode(&broker, 10).unwrap();
    assert_eq!(
        (broker.port, broker.epoch, broker.shutting_down, broker.draining),
        (9092, 0, false, false)
    );
    let partition = encoded(&(Some(1), 3, 4, [1, 2], [1]));
    let partition: PartitionMetadata =
        tidemark_protocol::messagepack::decode(&partition, 10).unwrap();
    assert_eq!((partition.isr, partition.elr), (vec![1], vec![]));
    assert!(partition.adding.is_empty() && partition.removing.is_empty());
}

fn addresses(all: &mut Vec<Sample>) {
    api(all, &RelayRequest::new(2), RelayResponse::default());
    let probe = ProbeAddressRequest::new(2, "host-2:9092".to_owned());
    api(all, &probe, ProbeAddressResponse::new(Some("connection refused".to_owned())));
    api(all, &DescribeNodeRequest::default(), DescribeNodeResponse::default());
}

fn elections(all: &mut Vec<Sample>) {
    let mut log = ReplicaLog::default();
    (log.last_epoch, log.log_end_offset, log.corrupt) = (Some(3), 40, Some((12, 13)));
    part(all, &log);
    let mut described = DescribeLogsResponse::default();
    described.partitions = vec![Ok(log)];
    api(all, &DescribeLogsRequest::new(17, vec![PARTITION]), described);
    let raise = RaiseLogStartsRequest::new(vec![(PARTITION, 4, 10)]);
    api(all, &raise, RaiseLogStartsResponse::default());
    let mut plan = ElectionPlan::new(Ok(1), Ok(1));
    (plan.replicas, plan.candidates) = (vec![(1, Ok(log))], vec![1]);
    part(all, &plan);
    let mut planned = PlanElectionsResponse::default();
    planned.partitions = vec![Ok(plan)];
    api(all, &PlanElectionsRequest::new(vec![PARTITION]), planned);
}

fn history(all: &mut Vec<Sample>) {
    let (traffic, lag) = (TrafficSample::default(), LagSample::new(4_000, 17));
    part(all, &traffic);
    part(all, &lag);
    let mut response = DescribeHistoryResponse::default();
    (response.traffic, response.lag) = (vec![traffic], vec![lag]);
    api(all, &DescribeHistoryRequest::new(Some("billing")), response);
}

fn health(all: &mut Vec<Sample>) {
    let finding = HealthFinding::derivable("broker 1 is fenced and serves no requests".to_owned());
    part(all, &finding);
    let problem = BackupProblem { topic: None, message: "the bucket does not exist".to_owned() };
    part(all, &problem);
    let check = NodeCheck { backup_problems: vec![problem], ..NodeCheck::default() };
    part(all, &check);
    let facts = NodeFacts {
        not_ready: vec![("starting".to_owned(), "recovering logs".to_owned())],
        disk: LogDirDescription {
            path: "/data".to_owned(),
            state: "ok".to_owned(),
            disk_total_bytes: 2,
            disk_free_bytes: 1,
            topics: Vec::new(),
        },
        controllers: vec![(1, "host-1:9092".to_owned())],
        copies: Vec::new(),
        check: Some(check),
    };
    part(all, &facts);
    let health = DescribeHealthResponse::new(vec![finding.clone()], Vec::new());
    let mut status = NodeStatusResponse::default();
    status.findings = vec![finding];
    status.facts = Some(facts);
    api(all, &DescribeHealthRequest::default(), health);
    api(all, &NodeStatusRequest::default(), status);
}

fn damage(all: &mut Vec<Sample>) {
    let problem = ReplicaProblem::new("orders", 3, "corrupt", "offsets 5 to 9".to_owned());
    part(all, &problem);
    let mut response = DescribeDamageResponse::default();
    (response.count, response.problems) = (1, vec![problem]);
    api(all, &DescribeDamageRequest::default(), response);
}

fn bucket(all: &mut Vec<Sample>) {
    api(all, &DescribeBucketRequest::new(true), DescribeBucketResponse::default());
    let topic = BackupTopic::new(PARTITION.topic_id, "orders".to_owned(), 8, (3, 3));
    part(all, &topic);
    let step = RestoreStep::Topics { topics: vec![(topic.id, topic.name.clone())] };
    let mut response = RestoreResponse::default();
    response.topics = vec![topic];
    api(all, &RestoreRequest::new(None, Some(1_700_000_000_000), step, 30_000), response);
    api(all, &BackupProgressRequest::default(), BackupProgressResponse::default());
    let collect = CutStep::Collect { after: Some(PARTITION) };
    api(all, &ConsistentCutRequest::new(7, collect), ConsistentCutResponse::default());
    part(all, &CutPosition::default());
    let queue = RestoreQueueRequest::new("jobs".to_owned(), PARTITION);
    api(all, &queue, RestoreQueueResponse::default());
}

fn registry(all: &mut Vec<Sample>) {
    let (subject, mut definition) = (|| "orders-value".to_owned(), SchemaDefinition::default());
    definition.references.push(SchemaReference::new("shop.Money", "money", 1));
    let dependencies = vec![SchemaId::new("", 1)];
    let stored =
        StoredSchema::new(SchemaId::new("", 2), [7; 16], definition.clone(), dependencies.clone());
    let (version, digests) = (SchemaVersion::new(subject(), 1, 2, false), SchemaDigests::default());
    let import = SchemaImport::of(&version);
    part(all, &definition);
    part(all, &stored);
    part(all, &version);
    part(all, &import);
    part(all, &RegistrySettings::default());
    part(all, &digests);
    part(all, &CatalogPage::default());
    let mut response = RegistryResponse::default();
    (response.versions, response.schema) = (vec![version], Some(stored));
    let call = RegistryCall::Import { subject: subject(), definition: definition.clone(), import };
    api(all, &RegistryRequest::new(call, 30_000), response.clone());
    let basis = AddBasis::Imported(import);
    let call = StoreCall::Add { subject: subject(), definition, digests, dependencies, basis };
    api(all, &RegistryStoreRequest::new(call), response);
    // Both requests have the same response.
    all.pop();
}

fn mirrors(all: &mut Vec<Sample>) {
    let (name, partition) = (|| "kafka".to_owned(), PARTITION);
    let (mut changed, mut described) =
        (ChangeMirrorResponse::default(), DescribeMirrorsResponse::default());
    changed.topics.push(MirrorTopic::default());
    described.mirrors.push(MirrorStatus::default());
    let action = MirrorAction::Start { config: MirrorConfig::default(), adopt: false };
    api(all, &ChangeMirrorRequest::new(name(), action, &[], 30_000), changed);
    part(all, &OlderRecords::default());
    api(all, &DescribeMirrorsRequest::new(30_000), described);
    api(all, &VerifyMirrorRequest::new(partition, 42, 30_000), VerifyMirrorResponse::default());
    part(all, &MirrorConfig::default());
    part(all, &PromotionOptions::default());
    part(all, &GroupPatterns::default());
    part(all, &MirrorTopic::default());
    part(all, &MirrorStatus::default());
    part(all, &CopyProgress::default());
    let mut progress = MirrorProgressResponse::default();
    progress.partitions.push((partition, CopyProgress::default()));
    api(all, &MirrorProgressRequest::new(name(), None), progress);
    let groups = vec![("billing".to_owned(), Vec::new())];
    api(
        all,
        &MirrorOffsetsRequest::new(name(), (3, 1), 9, groups),
        MirrorOffsetsResponse::default(),
    );
    let listing = ListMirrorOffsetsRequest::new(name(), Some(("billing".to_owned(), partition)));
    api(all, &listing, ListMirrorOffsetsResponse::default());
}

fn topic_defaults(all: &mut Vec<Sample>) {
    let mut request = TopicDefaultsRequest::default();
    request.changes.insert("retention_ms".to_owned(), Some("3d".to_owned()));
    let mut default = TopicDefault::default();
    default.overrides.push(("default".to_owned(), "604800000".to_owned()));
    let topic = TopicAtRisk::new("orders".to_owned(), vec!["records are deleted".to_owned()]);
    part(all, &default);
    part(all, &topic);
    let mut response = TopicDefaultsResponse::default();
    (response.defaults, response.at_risk) = (vec![default], vec![topic]);
    api(all, &request, response);
}

fn balancing(all: &mut Vec<Sample>) {
    let (replica, mut report) = (ReplicaLoad::new(PARTITION), ReportLoadResponse::default());
    part(all, &replica);
    report.replicas.push(replica);
    api(all, &ReportLoadRequest::default(), report);

    let mut explained = ExplainedMove::new(PARTITION, vec![1, 2], vec![3, 2]);
    explained.reasons.push("broker 1 has 9 replicas, 3 has 0".to_owned());
    part(all, &explained);
    let mut plan = PlanBalanceResponse::default();
    plan.moves.push(explained);
    api(all, &PlanBalanceRequest::default(), plan);

    let (mut request, mut response) = (BalancerRequest::default(), BalancerResponse::default());
    request.exclude = Some(vec!["orders-*".to_owned()]);
    (response.brokers, response.moves) =
        (vec![BrokerUsage::default()], vec![BalancerMove::default()]);
    part(all, &response.brokers[0]);
    part(all, &response.moves[0]);
    api(all, &request, response);
}
