//! Counts each request, checks that its sender may send it, and hands it to the handler of its API.

use std::sync::Arc;

use tidemark_backup::entry as backup;
use tidemark_connection::{Pending, ProtocolHandler as _, Started};
use tidemark_mirror::entry as mirror;
use tidemark_node::{
    balancer::reports,
    coordinators::markers::write_markers,
    elections::replica,
    queues::{measure, store},
};
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Api,
    frame::Frame,
    messages::{AuditStoreRequest, DescribeDamageRequest, RegistryStoreRequest},
};
use tidemark_service::{
    access::{change_access, check_right, describe_access, rotate_password},
    audit::{search::search, store as audit_store},
    cluster::{
        balancing::{balancer, plan_balance},
        change_broker::change_broker,
        describe::{
            describe_broker, describe_damage, describe_history, describe_log_dirs, describe_node,
            describe_replicas,
        },
        elect_leaders::{elect_leaders, hand_over, plan_elections},
        health::{describe_health, node_status},
        internode,
        moves::{plan_moves, reassign_partitions},
        quorum::{
            change_quorum, change_quorum_anywhere, describe_quorum, describe_quorum_anywhere,
        },
        raise_level::{pin_level, raise_level},
        topic_defaults::topic_defaults,
    },
    definitions::{check_definitions, list_settings},
    find_coordinator::find_coordinator,
    groups::{administer, heartbeat, inspect, lag, offsets, seek},
    init_producer_id::init_producer_id,
    list_offsets::list_offsets,
    queues, registry,
    topics::{
        change::{add_partitions, alter_topic, delete_topic},
        create_topic::create_topic,
        delete_records::delete_records,
        describe_topic::describe_topic,
    },
    transactions::{
        end_transaction,
        inspect::{
            abort_transaction, describe_transaction, list_open_transactions, list_transactions,
            write_markers_as_operator,
        },
        join::join_transaction,
        offsets::commit_transactional_offsets,
    },
};

use crate::{
    NativeHandler, act_for,
    admission::{self, Refusal},
    audit, closing, cluster, fetch, login, members, metadata, produce, relay, replicate,
    reply::{Replier, encode_failure},
    subscribe,
};

#[expect(clippy::too_many_lines, reason = "an arm for each API, and no wildcard")]
pub(super) async fn dispatch(handler: &mut NativeHandler, frame: Frame) -> Started {
    let broker = &handler.broker;
    let mirrors = &handler.mirrors;
    let Some(api) = Api::from_number(frame.api) else {
        broker.metrics.requests().unsupported(frame.api.to_string());
        return refuse_unknown(&frame);
    };
    broker.metrics.requests().of(api).received();
    let replier = Replier::new(broker, api, frame.correlation);
    match admission::check(handler, api, &frame) {
        Ok(()) => {}
        Err(Refusal::Close(reason)) => return closing(reason.to_owned()),
        // The sender of these two messages expects no response, not even an error.
        Err(Refusal::Fail(_)) if matches!(api, Api::QuorumMessage | Api::ReplicaPositions) => {
            return Started::Silent;
        }
        Err(Refusal::Fail(failure)) => return replier.refuse(&failure),
    }
    match api {
        // Records
        Api::Produce => produce::begin(handler, frame, replier).await,
        Api::Fetch => fetch::begin(handler, &frame, replier),
        Api::Subscribe => subscribe::begin(handler, &frame, replier),
        Api::ListOffsets => replier
            .respond(&frame, async |broker, request| Ok(list_offsets(&broker, request).await)),
        Api::DeleteRecords => replier.respond(&frame, delete_records),

        // Topics
        Api::Metadata => metadata::begin(handler, &frame, replier),
        Api::CreateTopic => replier.respond(&frame, create_topic),
        Api::DeleteTopic => replier.respond(&frame, delete_topic),
        Api::AlterTopic => replier.respond(&frame, alter_topic),
        Api::AddPartitions => replier.respond(&frame, add_partitions),
        Api::DescribeTopic => {
            replier.respond_now(&frame, |request| describe_topic(broker, &request))
        }
        Api::TopicDefaults => replier.respond(&frame, async |broker, request| {
            Box::pin(topic_defaults(broker, request)).await
        }),

        // Consumer groups
        Api::FindCoordinator => replier.respond(&frame, find_coordinator),
        Api::GroupHeartbeat => replier.respond(&frame, heartbeat::heartbeat),
        Api::CommitOffsets => replier.respond(&frame, offsets::commit_offsets),
        Api::FetchOffsets => replier.respond(&frame, offsets::fetch_offsets),
        Api::DeleteOffsets => replier.respond(&frame, offsets::delete_offsets),
        Api::SeekGroup => replier.respond(&frame, seek::seek_group),
        Api::UndoSeek => replier.respond(&frame, seek::undo_seek),
        Api::SeekHistory => replier.respond(&frame, seek::seek_history),
        Api::ListGroups => replier.respond(&frame, inspect::list_groups),
        Api::DescribeGroup => replier.respond(&frame, inspect::describe_group),
        Api::DeleteGroup => replier.respond(&frame, administer::delete_group),
        Api::RemoveMember => replier.respond(&frame, administer::remove_member),
        Api::DescribeLag => replier.respond(&frame, lag::describe_lag),
        Api::SummarizeGroups => replier.respond(&frame, lag::summarize_groups),
        Api::DescribeThrottling => {
            replier.respond_now(&frame, |request| lag::describe_throttling(broker, &request))
        }
        Api::DescribeTasks => replier.respond(&frame, inspect::describe_tasks),
        Api::MeasureLag => replier
            .respond(&frame, |broker, request| lag::measure_lag(Arc::clone(&broker), request)),

        // Share groups
        Api::QueueHeartbeat => replier.respond(&frame, queues::membership::queue_heartbeat),
        Api::QueueFetch => fetch::begin_from_queue(handler, &frame, replier),
        Api::QueueAcknowledge => replier.respond(&frame, queues::acknowledge::acknowledge),
        Api::QueueSettings => replier.respond(&frame, queues::settings::queue_settings),
        Api::DescribeQueue => replier.respond(&frame, queues::administer::describe_queue),
        Api::ListQueueRecords => replier.respond(&frame, queues::records::list_records),
        Api::ChangeQueueRecords => replier.respond(&frame, queues::records::change_records),
        Api::CommitRedrive => replier.respond(&frame, queues::administer::commit_redrive),
        Api::MarkRedriven => replier.respond(&frame, queues::redrive::mark_redriven),
        Api::OpenQueue => replier.respond(&frame, async |broker, request| {
            store::open(&broker.coordinators, request).await
        }),
        Api::WriteQueues => replier.respond(&frame, async |broker, request| {
            store::write(&broker.coordinators, request).await
        }),
        Api::MeasureQueues => replier.respond(&frame, async |broker, request| {
            Ok(measure::here(&broker.queues, request).await)
        }),

        // Transactions
        Api::InitProducerId => replier.respond(&frame, init_producer_id),
        Api::EndTransaction => replier.respond(&frame, end_transaction),
        Api::CommitTransactionalOffsets => replier.respond(&frame, commit_transactional_offsets),
        Api::ListTransactions => replier.respond(&frame, list_transactions),
        Api::DescribeTransaction => replier.respond(&frame, describe_transaction),
        Api::AbortTransaction => replier.respond(&frame, abort_transaction),
        Api::ListOpenTransactions => replier.respond(&frame, list_open_transactions),
        Api::JoinTransaction => replier
            .respond(&frame, |broker, request| join_transaction(Arc::clone(&broker), request)),
        Api::WriteMarkers if !handler.is_node() => {
            replier.respond(&frame, write_markers_as_operator)
        }
        Api::WriteMarkers => replier.respond(&frame, async |broker, request| {
            write_markers(Arc::clone(&broker.coordinators), request).await
        }),

        // Schemas
        Api::Registry => {
            replier.respond(&frame, async |broker, request| registry::serve(&broker, request).await)
        }
        Api::RegistryStore => {
            replier.respond(&frame, async |broker, request: RegistryStoreRequest| {
                broker.registry.store_here(request.call).await
            })
        }

        // Security and auditing
        Api::AuthenticateToken => login::authenticate_token(handler, &frame, replier),
        Api::Authenticate => login::authenticate(handler, &frame, replier),
        Api::ActFor => act_for::begin(handler, &frame, replier),
        Api::DeclareActor => audit::declare_actor(handler, &frame, replier),
        Api::Relay => Box::pin(relay::begin(handler, &frame, replier)).await,
        Api::ChangeAccess => replier.respond(&frame, change_access),
        Api::RotatePassword => replier.respond(&frame, rotate_password),
        Api::ListSettings => {
            replier.respond_now(&frame, |request| Ok(list_settings(broker, &request)))
        }
        Api::CheckDefinitions => replier.respond_now(&frame, check_definitions),
        Api::CheckRight => replier.respond_now(&frame, |request| Ok(check_right(broker, &request))),
        Api::DescribeAccess => {
            replier.respond_now(&frame, |request| describe_access(broker, &request))
        }
        Api::SearchAudit => replier.respond(&frame, search),
        Api::AuditStore => replier.respond(&frame, async |broker, request: AuditStoreRequest| {
            Box::pin(audit_store::serve(&broker, request.call)).await
        }),

        // Cluster administration
        Api::DescribeBroker => {
            replier.respond_now(&frame, |request| describe_broker(broker, request))
        }
        Api::DescribeLogDirs => {
            replier.respond_now(&frame, |request| describe_log_dirs(broker, &request))
        }
        Api::DescribeNode => replier.respond_now(&frame, |request| describe_node(broker, &request)),
        Api::DescribeHistory => {
            replier.respond_now(&frame, |request| describe_history(broker, &request))
        }
        Api::DescribeHealth => replier.respond_with(mirrors, &frame, |mirrors, broker, request| {
            describe_health(mirrors, broker, request)
        }),
        Api::DescribeDamage => {
            replier.respond_now(&frame, |_: DescribeDamageRequest| describe_damage(broker))
        }
        // A node sends this to the controller that it believes to be active, so it is not forwarded.
        Api::DescribeQuorum if handler.is_introduced && handler.is_node() => {
            replier.respond(&frame, describe_quorum)
        }
        Api::DescribeQuorum => replier.respond(&frame, describe_quorum_anywhere),
        // The node that forwards a change of the quorum has written its audit event already.
        Api::ChangeQuorum if handler.is_introduced && handler.is_node() => {
            replier.respond(&frame, change_quorum)
        }
        Api::ChangeQuorum => replier.respond(&frame, change_quorum_anywhere),
        Api::ChangeBroker => replier.respond(&frame, change_broker),
        Api::ReassignPartitions => replier.respond(&frame, reassign_partitions),
        Api::ElectLeaders if handler.is_introduced && handler.is_node() => {
            replier.respond(&frame, hand_over)
        }
        Api::ElectLeaders => replier.respond(&frame, elect_leaders),
        Api::PlanElections => replier.respond(&frame, plan_elections),
        Api::DescribeReplicas => {
            replier.respond_now(&frame, |request| Ok(describe_replicas(broker, &request)))
        }
        Api::PlanMoves => replier.respond_now(&frame, |request| plan_moves(broker, &request)),
        Api::PlanBalance => replier
            .respond(&frame, async |broker, request| Box::pin(plan_balance(broker, request)).await),
        Api::Balancer => {
            let is_forwarded = !handler.is_introduced;
            replier.respond(&frame, move |broker, request| {
                Box::pin(balancer(broker, request, is_forwarded))
            })
        }
        Api::ReportLoad => {
            replier.respond_now(&frame, |request| Ok(reports::report(broker, &request)))
        }
        Api::PinLevel => {
            replier.respond(&frame, async |broker, request| pin_level(&broker, request).await)
        }
        Api::RaiseLevel => {
            replier.respond(&frame, async |broker, request| raise_level(&broker, request).await)
        }

        // Backups
        Api::DescribeBucket => replier.respond(&frame, backup::describe_bucket),
        Api::Restore => replier.respond(&frame, backup::restore),
        Api::BackupProgress => replier.respond(&frame, backup::local_progress),
        Api::ConsistentCut => replier.respond(&frame, backup::take_part_in_cut),
        Api::RestoreQueue => replier.respond(&frame, backup::restore_queue),

        // Mirrors
        Api::ChangeMirror => replier.respond_with(mirrors, &frame, mirror::change_mirror),
        Api::DescribeMirrors => replier.respond_with(mirrors, &frame, mirror::describe_mirrors),
        Api::VerifyMirror => replier.respond_with(mirrors, &frame, mirror::verify_mirror),
        Api::MirrorProgress => {
            replier.respond_now(&frame, |request| Ok(mirror::local_progress(mirrors, &request)))
        }
        Api::MirrorOffsets => replier
            .respond(&frame, |_, request| mirror::receive_offsets(Arc::clone(mirrors), request)),
        Api::ListMirrorOffsets => {
            replier.respond(&frame, |_, request| mirror::list_offsets(Arc::clone(mirrors), request))
        }
        Api::ExportQueues => replier
            .respond(&frame, |_, request| mirror::export_queues(Arc::clone(mirrors), request)),
        Api::MirrorQueues => {
            replier.respond(&frame, |_, request| mirror::store_queues(Arc::clone(mirrors), request))
        }

        // Membership, metadata and replication
        Api::Introduce => members::introduce(handler, &frame),
        Api::QuorumMessage => cluster::quorum_message(handler, &frame),
        Api::QuorumHello => replier.respond(&frame, |broker, request| {
            internode::quorum_hello(Arc::clone(&broker), request)
        }),
        Api::ControllerCommand => replier.respond(&frame, |broker, request| {
            internode::controller_command(Arc::clone(&broker), handler.peer_level, request)
        }),
        Api::NodeStatus => replier.respond_with(mirrors, &frame, |mirrors, broker, request| {
            node_status(mirrors, broker, request)
        }),
        Api::Heartbeat => cluster::heartbeat(handler, &frame, replier),
        Api::FetchMetadata => cluster::fetch_metadata(handler, &frame, replier),
        Api::ProbeAddress => replier.respond(&frame, async |broker, request| {
            Ok(internode::probe_address(&broker, &request).await)
        }),
        Api::Replicate => replicate::begin(handler, &frame, replier),
        Api::ReplicaPositions => replicate::positions(handler, frame).await,
        Api::ReadReplica => cluster::read_replica(handler, &frame, replier),
        Api::DescribeLogs => replier.respond(&frame, async |broker, request| {
            replica::describe_logs(&broker, &request).await
        }),
        Api::RaiseLogStarts => replier.respond(&frame, async |broker, request| {
            replica::raise_log_starts(&broker, &request).await
        }),
    }
}

fn refuse_unknown(frame: &Frame) -> Started {
    let message = format!("unknown API number {}", frame.api);
    let failure = Failure::new(ErrorCode::UnsupportedApi, message);
    let reply = encode_failure(frame.api, frame.correlation, &failure);
    Started::Reply { held_bytes: 0, pending: Pending::Ready(reply) }
}
