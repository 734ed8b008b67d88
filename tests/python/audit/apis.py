"""Classifies every request of every protocol. The lists of requests come from the source, so a new one must be added here."""

import json
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def names(protocol: str, text: str, separator: str | None = None) -> set[str]:
    return {f"{protocol} {name.strip()}" for name in text.split(separator)}


# `walk.py` must send each of these, and find its event.
ADMINISTRATIVE = {
    *names(
        "native",
        """abort_transaction add_partitions alter_topic change_access change_broker change_mirror change_queue_records
        change_quorum commit_offsets commit_redrive create_topic delete_group delete_offsets delete_records delete_topic
        elect_leaders pin_level queue_settings raise_level reassign_partitions registry remove_member restore rotate_password
        seek_group undo_seek
        commit_transactional_offsets mark_redriven topic_defaults write_markers balancer""",
    ),
    *names(
        "kafka",
        """AlterClientQuotas AlterConfigs AlterPartitionReassignments AlterShareGroupOffsets AlterUserScramCredentials
        CreateAcls CreatePartitions CreateTopics DeleteAcls DeleteGroups DeleteRecords DeleteShareGroupOffsets DeleteTopics
        ElectLeaders IncrementalAlterConfigs LeaveGroup Metadata OffsetCommit OffsetDelete TxnOffsetCommit
        StreamsGroupHeartbeat UnregisterBroker WriteTxnMarkers""",
    ),
    *names(
        "http",
        """POST /v1/topics, PATCH /v1/topics/{topic}, DELETE /v1/topics/{topic}, POST /v1/groups/{group}/seek,
        DELETE /v1/groups/{group}, POST /v1/commit""",
        ",",
    ),
    *names("grpc", "Topics.Create Topics.Alter Topics.Delete Groups.Seek Groups.Delete Records.Commit"),
    *names("registry", "register delete config mode"),
    *names("console", "/group/seek /group/undo /group/redrive /topic/create /topic/alter /topic/add-partitions /topic/delete"),
}

# Reads, the work of producers and consumers, logins, requests between nodes, and requests that never change anything.
OTHERS = {
    *names(
        "native",
        """produce fetch subscribe list_offsets metadata describe_topic find_coordinator group_heartbeat fetch_offsets
        seek_history list_groups describe_group describe_lag describe_broker describe_log_dirs describe_quorum plan_moves
        describe_replicas init_producer_id end_transaction list_transactions
        describe_transaction list_open_transactions describe_access authenticate authenticate_token act_for relay describe_history
        describe_bucket describe_mirrors verify_mirror queue_heartbeat queue_fetch queue_acknowledge describe_queue
        list_queue_records plan_elections describe_damage describe_health describe_node declare_actor search_audit plan_balance
        summarize_groups describe_tasks check_right list_settings check_definitions describe_throttling

        quorum_message quorum_hello controller_command heartbeat fetch_metadata introduce replicate replica_positions
        measure_lag join_transaction probe_address mirror_progress mirror_offsets registry_store open_queue write_queues
        measure_queues describe_logs raise_log_starts read_replica backup_progress restore_queue
        list_mirror_offsets export_queues mirror_queues audit_store report_load node_status consistent_cut""",
    ),
    *names(
        "kafka",
        """Produce Fetch ListOffsets OffsetFetch FindCoordinator JoinGroup Heartbeat SyncGroup DescribeGroups ListGroups
        SaslHandshake ApiVersions InitProducerId OffsetForLeaderEpoch AddPartitionsToTxn AddOffsetsToTxn EndTxn
        DescribeAcls DescribeConfigs DescribeLogDirs SaslAuthenticate DescribeDelegationToken
        ListPartitionReassignments DescribeClientQuotas DescribeUserScramCredentials DescribeQuorum DescribeCluster
        DescribeProducers DescribeTransactions ListTransactions ConsumerGroupHeartbeat ConsumerGroupDescribe
        ListConfigResources DescribeTopicPartitions ShareGroupHeartbeat ShareGroupDescribe ShareFetch ShareAcknowledge
        DescribeShareGroupOffsets StreamsGroupDescribe

        AlterReplicaLogDirs UpdateFeatures CreateDelegationToken RenewDelegationToken ExpireDelegationToken""",
    ),
    *names(
        "http",
        """POST /v1/topics/{topic}, POST /v1/topics/{topic}/records, POST /v1/queues/{group}/receive,
        POST /v1/queues/{group}/acknowledge""",
        ",",
    ),
    *names(
        "grpc",
        """Records.Produce Records.ProduceStream Records.Fetch Records.Subscribe Records.Consume Queues.Receive
        Queues.Acknowledge Topics.List Topics.Describe Groups.List Groups.Describe""",
    ),
    *names("registry", "look_up check"),
    *names("console", "/records/download /records/write"),
}


def found(protocol: str, pattern: str, text: str) -> set[str]:
    matches = re.findall(pattern, text)
    assert matches, f"no requests of {protocol} were found"
    return {f"{protocol} {name}" for name in matches}


def declared() -> set[str]:
    """All requests, except HTTP's GET."""

    def read(path: str) -> str:
        return (ROOT / path).read_text()

    paths = json.loads(read("broker/http/gateway/spec/openapi.json"))["paths"]
    http = {f"http {verb.upper()} {path}" for path, verbs in paths.items() for verb in set(verbs) - {"get", "parameters"}}
    services = re.findall(r"(?s)service (\w+) \{(.*?)\n\}", read("broker/http/gateway/spec/tidemark.proto"))
    grpc = {f"grpc {service}.{call}" for service, calls in services for call in re.findall(r"rpc (\w+)\(", calls)}
    # The registry's routes are named after their handlers.
    changing_route = r'(?:"(?:POST|PUT|PATCH|DELETE)"|\(method), \[.*=> \{?\s*self\.(\w+)\('
    return {
        *found("native", r'= \d+, "(\w+)":', read("protocol/src/api.rs")),
        *found("kafka", r"(?m)^    (\w+) \d+-\d+ \{", read("protocol/src/kafka/apis.rs")),
        *found("kafka", r"(?m)^    (Streams\w+) = \d+,", read("protocol/src/kafka/streams.rs")),
        *http,
        *grpc,
        *found("registry", changing_route, read("broker/http/src/data_port/confluent.rs")),
        *found("console", r'"/console/api([^"]+)",\s*(?:post|put|patch|delete)\(', read("broker/http/console/src/lib.rs")),
    }
