//! Describes the backup of the partitions that this broker leads.

use std::time::Duration;

use tidemark_controller::Image;
use tidemark_node::bucket::{
    BucketHandle, is_copied, is_copyable, millis, report::BackupReport, status::Status,
};
use tidemark_protocol::{
    Failure, TopicId, TopicPartition,
    messages::{DescribeBucketRequest, DescribeBucketResponse, Operation},
};
use tidemark_runtime::long_scan::long_scan;
use tidemark_security::access::CLUSTER;
use tidemark_service::{Guarded, topic};

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn describe_bucket(
    broker: Guarded,
    request: DescribeBucketRequest,
) -> Result<DescribeBucketResponse, Failure> {
    if let Some(topic_id) = request.topic {
        return Ok(describe_topic(&broker, topic_id));
    }
    broker
        .require(if request.copy_now { Operation::Alter } else { Operation::Describe }, CLUSTER)?;
    let mut response = describe(&broker, request);
    let image = broker.image();
    // Clients ask only unfenced brokers. The first of them therefore also reports the leaderless
    // partitions and a dedicated controller.
    let first = image.brokers().find(|it| !it.fenced).map(|it| it.id);
    if response.url.is_some() && first == Some(broker.id) {
        let uncopied = long_scan(image.topic_count(), || leaderless_uncopied(&image));
        response.led_partitions = response.led_partitions.saturating_add(uncopied);
        add_dedicated_controller(&broker, &image, request, &mut response).await;
    }
    Ok(response)
}

/// The partitions with `copy_to_bucket=false` that have no leader. They count as led, because a client takes
/// every partition that no broker reports for unprotected.
fn leaderless_uncopied(image: &Image) -> u32 {
    let uncopied = image.topics().filter(|topic| is_copyable(&topic.name) && !is_copied(topic));
    let partitions = uncopied.flat_map(|topic| topic.partitions.iter());
    partitions.filter(|state| state.leader.is_none()).count().try_into().unwrap_or(u32::MAX)
}

/// A topic that the caller may not describe is reported as if it were not copied.
fn describe_topic(broker: &Guarded, topic_id: TopicId) -> DescribeBucketResponse {
    let image = broker.image();
    let mut response = DescribeBucketResponse::default();
    let found =
        image.topic_by_id(topic_id).filter(|topic| broker.may_describe_named(&image, &topic.name));
    let (Some(bucket), Some(found)) = (&broker.bucket, found.filter(|it| is_copied(it))) else {
        return response;
    };
    response.target_lag_ms = millis(bucket.timing.lag).cast_unsigned();
    let ids = (0..found.partition_count()).map(|partition| TopicPartition { topic_id, partition });
    for view in ids.filter_map(|id| broker.partitions.led(id)) {
        bucket.observe(&view, &broker.clock);
        view.remote.lead(None, |leadership| {
            let lag =
                leadership.progress.uncopied_since().map(|since| millis(broker.clock.since(since)));
            response.lag_ms = response.lag_ms.max(lag.unwrap_or(0).cast_unsigned());
            response.unprotected += u32::from(leadership.progress.lacks_inherited());
            response.led_partitions += 1;
        });
    }
    response
}

/// Adds the status of the active controller, unless that node is an unfenced broker, which clients
/// ask themselves.
async fn add_dedicated_controller(
    broker: &Guarded,
    image: &Image,
    request: DescribeBucketRequest,
    response: &mut DescribeBucketResponse,
) {
    let is_unasked = |id: &_| image.broker(*id).is_none_or(|it| it.fenced);
    let Some(id) = broker.control.leader().filter(is_unasked) else { return };
    match broker.control.peers().call(id, &request, CONTROLLER_TIMEOUT).await {
        Ok(theirs) if theirs.url == response.url => {
            response.lag_ms = response.lag_ms.max(theirs.lag_ms);
            response.unprotected += theirs.unprotected;
            response.cut_lag_ms = theirs.cut_lag_ms;
            response.consistent_lag_ms = theirs.consistent_lag_ms;
            // Clients remove the duplicates of warnings that both nodes have.
            response.warnings.extend(theirs.warnings);
            response.problems.extend(
                theirs.problems.iter().map(|problem| format!("controller {id}: {problem}")),
            );
        }
        Ok(_) => response.problems.push(format!(
            "controller {id} has another `bucket_url` or none, so the metadata is not backed up"
        )),
        Err(_) => response.unprotected += u32::from(request.copy_now),
    }
}

fn describe(broker: &Guarded, request: DescribeBucketRequest) -> DescribeBucketResponse {
    let image = broker.image();
    let views = broker.partitions.all();
    let adjust = |bucket: &BucketHandle, status: &mut Status| {
        if request.copy_now {
            ask_to_copy(broker, bucket, request, status);
        }
    };
    let report = long_scan(views.len(), || BackupReport::of(broker, &image, &views, adjust));
    let may_describe = |name: &str| broker.may(&image, Operation::Describe, topic(name));
    let problems = report.problems.iter().map(|problem| problem.message_for(may_describe));
    let mut response = report.summary;
    response.problems = problems.map(str::to_owned).collect();
    response
}

/// Starts a round of copying at once, and counts everything that the round has yet to copy as
/// unprotected.
fn ask_to_copy(
    broker: &Guarded,
    bucket: &BucketHandle,
    request: DescribeBucketRequest,
    status: &mut Status,
) {
    let now = broker.clock.now();
    let controller = broker.control.leader();
    let within = request.checked_within_ms.map(Duration::from_millis);
    let wanted = within.and_then(|within| now.checked_sub(within));
    let mut state = bucket.state();
    let is_in_charge = controller == Some(broker.id);
    let checks = status.swept_at.iter().chain(is_in_charge.then_some(&state.metadata_checked));
    status.unprotected += checks.map(|at| u32::from(*at < wanted)).sum::<u32>();
    status.unprotected += u32::from(is_in_charge && state.cataloged.is_none());
    // The caller waits until a restore would have everything, which takes the next cut too.
    if within.is_some() && (is_in_charge || controller.is_none()) {
        status.unprotected += u32::from(!state.cut.is_some_and(|cut| cut.is_stored));
        status.lag = status.lag.max(status.cut_lag.unwrap_or_default());
    }
    (state.copy_asked, state.check_asked) = (Some(now), state.check_asked.max(wanted));
    drop(state);
    bucket.wake.notify_one();
    bucket.wake_catalog.notify_one();
}
