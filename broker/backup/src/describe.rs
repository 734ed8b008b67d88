//! Describes the backup of the partitions that this broker leads.

use std::time::Duration;

use tidemark_controller::Image;
use tidemark_node::bucket::{BucketHandle, CutStatus, is_copied, millis, status::Status};
use tidemark_protocol::{
    Failure, TopicId, TopicPartition,
    ids::AUDIT_TOPIC,
    messages::{DescribeBucketRequest, DescribeBucketResponse, Operation},
};
use tidemark_runtime::long_scan::long_scan;
use tidemark_security::access::CLUSTER;
use tidemark_service::{Guarded, topic};

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(2);
/// A claim that no sweep has found within this many grace periods is gone.
const CLAIM_GRACES: u32 = 3;

pub async fn describe_bucket(
    broker: Guarded,
    request: DescribeBucketRequest,
) -> Result<DescribeBucketResponse, Failure> {
    if let Some(topic_id) = request.topic {
        return Ok(describe_topic(&broker, topic_id));
    }
    broker
        .require(if request.copy_now { Operation::Alter } else { Operation::Describe }, CLUSTER)?;
    let mut response = describe(&broker, request);
    if response.url.is_some() {
        add_dedicated_controller(&broker, &broker.image(), request, &mut response).await;
    }
    Ok(response)
}

/// A topic that the caller may not describe is like one that is not copied.
fn describe_topic(broker: &Guarded, topic_id: TopicId) -> DescribeBucketResponse {
    let (image, mut response) = (broker.image(), DescribeBucketResponse::default());
    let found =
        image.topic_by_id(topic_id).filter(|it| broker.may_describe_named(&image, &it.name));
    let (Some(bucket), Some(found)) = (&broker.bucket, found.filter(|it| is_copied(it))) else {
        return response;
    };
    response.target_lag_ms = millis(bucket.timing.lag).cast_unsigned();
    let ids = (0..found.partition_count()).map(|partition| TopicPartition { topic_id, partition });
    for view in ids.filter_map(|id| broker.partitions.led(id)) {
        bucket.observe(&view, &broker.clock);
        view.remote.lead(None, |it| {
            let lag = it.progress.uncopied_since().map(|since| millis(broker.clock.since(since)));
            response.lag_ms = response.lag_ms.max(lag.unwrap_or(0).cast_unsigned());
            response.unprotected += u32::from(it.progress.lacks_inherited());
            response.led_partitions += 1;
        });
    }
    response
}

/// Clients ask only unfenced brokers, so the first of them speaks for an active controller that is none.
async fn add_dedicated_controller(
    broker: &Guarded,
    image: &Image,
    request: DescribeBucketRequest,
    response: &mut DescribeBucketResponse,
) {
    let first = image.brokers().find(|it| !it.fenced).map(|it| it.id);
    let is_unasked = |id: &_| image.broker(*id).is_none_or(|it| it.fenced);
    let controller = broker.control.leader().filter(is_unasked);
    let Some(id) = controller.filter(|_| first == Some(broker.id)) else { return };
    match broker.control.peers().call(id, &request, CONTROLLER_TIMEOUT).await {
        Ok(theirs) if theirs.url == response.url => {
            response.lag_ms = response.lag_ms.max(theirs.lag_ms);
            response.unprotected += theirs.unprotected;
            response.cut_lag_ms = theirs.cut_lag_ms;
            response.consistent_lag_ms = theirs.consistent_lag_ms;
            // Clients drop those that both have.
            response.warnings.extend(theirs.warnings);
            response
                .problems
                .extend(theirs.problems.iter().map(|it| format!("controller {id}: {it}")));
        }
        Ok(_) => response.problems.push(format!(
            "controller {id} has another `bucket_url` or none, so the metadata is not backed up"
        )),
        Err(_) => response.unprotected += u32::from(request.copy_now),
    }
}

fn describe(broker: &Guarded, request: DescribeBucketRequest) -> DescribeBucketResponse {
    let (image, views) = (broker.image(), broker.partitions.all());
    let mut response = DescribeBucketResponse::default();
    // Clients compare the count with the list of topics, which lacks the audit log.
    let listed = views.iter().filter(|view| &*view.topic != AUDIT_TOPIC);
    let mut led = listed.filter(|view| view.leader_epoch(None).is_ok());
    response.led_partitions = led.clone().count().try_into().unwrap_or(u32::MAX);
    let Some(bucket) = &broker.bucket else {
        if led.any(|view| view.remote_end().is_some() || view.remote.import_end() > 0) {
            let problem = "it leads partitions with records in a bucket, but has no `bucket_url`";
            response.problems.push(problem.to_owned());
        }
        return response;
    };
    let mut status = long_scan(views.len(), || Status::of(bucket, &image, &views, &broker.clock));
    if request.copy_now {
        // The caller waits until a restore would have everything, which takes the next cut too.
        let (now, controller) = (broker.clock.now(), broker.control.leader());
        let covered_at = bucket.state().cut.and_then(|cut| cut.covered_at);
        let is_reported_elsewhere = controller.is_some_and(|id| id != broker.id);
        status.unprotected += u32::from(!is_reported_elsewhere && covered_at.is_none());
        let cut_lag = covered_at.map(|at| now.duration_since(at)).max(status.cut_lag);
        status.lag = status.lag.max(cut_lag.unwrap_or_default());
        let within = request.checked_within_ms.map(Duration::from_millis);
        let wanted = within.and_then(|within| now.checked_sub(within));
        let mut state = bucket.state();
        let is_in_charge = controller == Some(broker.id);
        let own = [&state.metadata_checked, &state.consistent_checked];
        let checks = status.swept_at.iter().chain(own.into_iter().filter(|_| is_in_charge));
        status.unprotected += checks.map(|at| u32::from(*at < wanted)).sum::<u32>();
        (state.copy_asked, state.check_asked) = (Some(now), state.check_asked.max(wanted));
        drop(state);
        bucket.wake.notify_one();
        bucket.wake_catalog.notify_one();
    }
    response.url = broker.config.bucket_url.as_ref().map(ToString::to_string);
    response.target_lag_ms = millis(bucket.timing.lag).cast_unsigned();
    // Rounded up, so that 0 means that nothing is missing.
    response.lag_ms = u64::try_from(status.lag.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
    (response.partitions, response.unprotected) = (status.partitions, status.unprotected);
    {
        let state = bucket.state();
        // Until this controller has advanced a cut, the lag only tells for how long it has tried.
        let known_ms = |cut: Option<CutStatus>, lag: Option<Duration>| {
            cut?.covered_at.and(lag).map(|lag| millis(lag).cast_unsigned())
        };
        response.cut_lag_ms = known_ms(state.cut, status.cut_lag);
        response.consistent_lag_ms = known_ms(state.consistent, status.consistent_lag);
        let problem = state.consistent_problem.iter();
        response
            .warnings
            .extend(problem.map(|why| format!("the consistent cut does not advance: {why}")));
    }
    response.verified_age_ms = status.verified_age.map(|age| millis(age).cast_unsigned());
    response.damaged_objects = status.damaged_objects;
    if bucket.offloads_unasked(&image) {
        let warning = "a nearly full disk drops records that the bucket has, also of topics without \
                       tiering; set `bucket_offload_when_full` to true or false";
        response.warnings.push(warning.to_owned());
    }
    response.warnings.extend(claim_warnings(broker, bucket));
    response.size_bytes = status.sizes.values().sum();
    let shown = status.problems.into_iter().map(|(name, problem)| match name {
        Some(name) if !broker.may(&image, Operation::Describe, topic(&name)) => {
            "the backup of a topic that you may not describe has a problem".to_owned()
        }
        _ => problem,
    });
    response.problems = shown.collect();
    response
}

fn claim_warnings(broker: &Guarded, bucket: &BucketHandle) -> Vec<String> {
    let claimants = &mut bucket.state().claimants;
    claimants.retain(|_, at| broker.clock.since(*at) < bucket.timing.grace * CLAIM_GRACES);
    let warning = |id| {
        format!(
            "cluster {id} was restored from this backup, and keeps objects that this cluster no longer \
             needs, which may have deleted records; if it is gone, run `tidemark bucket clean URL/{id}`"
        )
    };
    claimants.keys().map(warning).collect()
}
