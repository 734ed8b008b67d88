//! Describes the backup of one node, for `tidemark bucket status` and for the cluster's health.

use std::sync::Arc;

use tidemark_controller::Image;
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{
    ids::AUDIT_TOPIC,
    messages::{BackupProblem, DescribeBucketResponse},
};

use super::{BucketHandle, millis, status::Status};
use crate::Node;

/// A claim that no sweep has found within this many grace periods is gone.
const CLAIM_GRACES: u32 = 3;

/// The backup of the partitions that a node leads, and of the catalog.
#[derive(Debug, Default)]
pub struct BackupReport {
    /// The summary, without `problems`, because those depend on the caller's rights.
    pub summary: DescribeBucketResponse,
    pub problems: Vec<BackupProblem>,
}

impl BackupReport {
    /// `adjust` may add what its caller waits for to the status of a node that has a bucket.
    pub fn of(
        node: &Node,
        image: &Image,
        views: &[Arc<PartitionView>],
        adjust: impl FnOnce(&BucketHandle, &mut Status),
    ) -> Self {
        let mut report = Self::default();
        if let Some(bucket) = &node.bucket {
            let mut status = Status::of(bucket, image, views, &node.clock);
            adjust(bucket, &mut status);
            report.summary = summarize(node, image, bucket, &status);
            for (topic, message) in status.problems {
                let topic = topic.as_deref().map(str::to_owned);
                report.problems.push(BackupProblem { topic, message });
            }
        }
        // Readers compare the count with the list of topics, which lacks the audit log.
        let listed = views.iter().filter(|view| &*view.topic != AUDIT_TOPIC);
        let mut led = listed.filter(|view| view.leader_epoch(None).is_ok());
        report.summary.led_partitions = led.clone().count().try_into().unwrap_or(u32::MAX);
        if node.bucket.is_none()
            && led.any(|view| view.remote_end().is_some() || view.remote.import_end() > 0)
        {
            let message = "it leads partitions with records in a bucket, but has no `bucket_url`";
            report.problems.push(BackupProblem { topic: None, message: message.to_owned() });
        }
        report
    }
}

fn summarize(
    node: &Node,
    image: &Image,
    bucket: &BucketHandle,
    status: &Status,
) -> DescribeBucketResponse {
    let mut summary = DescribeBucketResponse::default();
    summary.url = node.config.bucket_url.as_ref().map(ToString::to_string);
    summary.target_lag_ms = millis(bucket.timing.lag).cast_unsigned();
    // Rounded up, so that 0 means that nothing is missing.
    summary.lag_ms = u64::try_from(status.lag.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
    summary.partitions = status.partitions;
    summary.unprotected = status.unprotected;
    summary.verified_age_ms = status.verified_age.map(|age| millis(age).cast_unsigned());
    summary.damaged_objects = status.damaged_objects;
    summary.size_bytes = status.sizes.values().sum();
    {
        let state = bucket.state();
        // Until this controller has stored a cut, `cut_lag` only tells for how long it has tried.
        let lag_ms = match state.cut {
            Some(cut) if cut.is_stored => status.cut_lag.map(millis),
            Some(cut) => cut.inherited_ms.map(|at_ms| node.clock.wall_ms().saturating_sub(at_ms)),
            None => None,
        };
        summary.consistent_lag_ms = lag_ms.map(|ms| ms.max(0).cast_unsigned());
        summary.cut_lag_ms = summary.consistent_lag_ms;
        if let Some(why) = &state.cut_problem {
            summary.warnings.push(format!("the consistent cut does not advance: {why}"));
        }
    }
    if bucket.offloads_unasked(image) {
        let warning = "a nearly full disk drops records that the bucket has, also of topics without \
                       tiering; set `bucket_offload_when_full` to true or false";
        summary.warnings.push(warning.to_owned());
    }
    summary.warnings.extend(claim_warnings(node, bucket));
    summary
}

fn claim_warnings(node: &Node, bucket: &BucketHandle) -> Vec<String> {
    let claimants = &mut bucket.state().claimants;
    claimants.retain(|_, at| node.clock.since(*at) < bucket.timing.grace * CLAIM_GRACES);
    let warning = |id| {
        format!(
            "cluster {id} was restored from this backup, and keeps objects that this cluster no longer \
             needs, which may have deleted records; if it is gone, run `tidemark bucket clean URL/{id}`"
        )
    };
    claimants.keys().map(warning).collect()
}
