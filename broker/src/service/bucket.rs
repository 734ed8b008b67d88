//! Describes the backup, and restores from the bucket.

mod groups;
mod restore;
mod schemas;
mod source;

use tidemark_protocol::{
    Failure,
    messages::{DescribeBucketRequest, DescribeBucketResponse, Operation},
};

pub(crate) use self::restore::restore;
use super::{Guarded, topic};
use crate::{
    access::CLUSTER,
    bucket::{millis, status::Status},
    process::long_scan::long_scan,
};

pub(crate) fn describe_bucket(
    broker: &Guarded,
    request: DescribeBucketRequest,
) -> Result<DescribeBucketResponse, Failure> {
    broker
        .require(if request.copy_now { Operation::Alter } else { Operation::Describe }, CLUSTER)?;
    let (image, views, now) = (broker.image(), broker.partitions.all(), broker.clock.now());
    let mut response = DescribeBucketResponse::default();
    let mut led = views.iter().filter(|view| view.leader_epoch(None).is_ok());
    response.led_partitions = led.clone().count().try_into().unwrap_or(u32::MAX);
    let Some(bucket) = &broker.bucket else {
        if led.any(|view| view.remote_end().is_some() || view.remote.import_end() > 0) {
            let problem = "it leads partitions with records in a bucket, but has no `bucket_url`";
            response.problems.push(problem.to_owned());
        }
        return Ok(response);
    };
    let status = long_scan(views.len(), || Status::of(bucket, &image, &views, now));
    if request.copy_now {
        bucket.state().copy_asked = Some(now);
        bucket.wake.notify_one();
        bucket.wake_catalog.notify_one();
    }
    response.url = broker.config.added.bucket_url.as_ref().map(ToString::to_string);
    response.target_lag_ms = millis(bucket.timing.lag).cast_unsigned();
    // Rounded up, so that 0 means that nothing is missing.
    response.lag_ms = u64::try_from(status.lag.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
    (response.partitions, response.unprotected) = (status.partitions, status.unprotected);
    response.size_bytes = status.sizes.values().sum();
    let shown = status.problems.into_iter().map(|(name, problem)| match name {
        Some(name) if !broker.may(&image, Operation::Describe, topic(&name)) => {
            "a topic that you may not describe is not being copied".to_owned()
        }
        _ => problem,
    });
    response.problems = shown.collect();
    Ok(response)
}
