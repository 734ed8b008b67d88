//! The backup in the brokers' bucket: its recovery point, and restores from it.

use std::{
    collections::BTreeSet,
    pin::pin,
    time::{Duration, Instant},
};

use futures_util::future::{Either, join_all, select};
use tidemark_protocol::{
    BrokerId, TopicId,
    messages::{
        DescribeBucketRequest, DescribeBucketResponse, MetadataResponse, RestoreRequest,
        RestoreResponse, TopicMetadata,
    },
};

use super::Admin;
use crate::{
    cluster::Target,
    error::{AdminError, ConnectError, RequestError},
};

/// How often the broker that runs a step of a restore must show that it is running, and how fast.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// The state of a cluster's backup. See [`Admin::describe_backup`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// `None`: no broker has a `bucket_url`.
    pub url: Option<String>,
    /// The brokers' `bucket_lag`.
    pub target_lag: Duration,
    /// The bucket has everything that was committed this long before the call, except in
    /// `unprotected` partitions.
    pub lag: Duration,
    /// Partitions that are copied.
    pub partitions: u64,
    /// Partitions whose recovery point is unknown: the bucket has not caught up with their leader, or
    /// no leader has reported.
    pub unprotected: u64,
    pub size_bytes: u64,
    /// Why copying fails, each in a sentence that names a broker.
    pub problems: Vec<String>,
    /// The newest consistent cut has everything up to this long ago. `None`: the active controller has taken
    /// none yet.
    pub consistent_lag: Option<Duration>,
    /// Every object was uploaded or read back within this time. `None`: that is not known of all.
    pub verified_age: Option<Duration>,
    /// Objects that were found missing or corrupt, and are not replaced yet.
    pub damaged_objects: u64,
    /// What the operator should know, although nothing fails.
    pub warnings: Vec<String>,
}

impl Admin {
    /// Asks all brokers how far their partitions are backed up. With `copy_now` they begin to copy
    /// everything at once, and do not wait for it.
    ///
    /// # Errors
    /// When no broker responds, or one refuses.
    pub async fn describe_backup(&self, copy_now: bool) -> Result<Backup, AdminError> {
        let call = self.begin_call();
        call.backup_of(&call.whole_cluster().await?, DescribeBucketRequest::new(copy_now)).await
    }

    async fn backup_of(
        &self,
        metadata: &MetadataResponse,
        request: DescribeBucketRequest,
    ) -> Result<Backup, AdminError> {
        let ask = async |id: BrokerId| {
            self.cluster.read_once(&Target::Broker(id), &request, self.deadline()).await
        };
        let serving = metadata.brokers.iter().filter(|broker| !broker.fenced).map(|it| it.id);
        let (mut responses, mut is_any_silent) = (Vec::new(), false);
        for (id, outcome) in serving.clone().zip(join_all(serving.map(ask)).await) {
            match outcome {
                Ok(response) => responses.push((id, response)),
                Err(error @ RequestError::Refused(_)) if !error.is_retriable() => {
                    return Err(error.into());
                }
                // Its partitions count as unprotected.
                Err(_silent) => is_any_silent = true,
            }
        }
        let partitions = metadata.topics.iter().map(|topic| topic.partitions.len() as u64).sum();
        let mut backup = Backup::of(&responses, partitions);
        // Even if it leads no partition, it may be the active controller, which alone knows the cut.
        if request.copy_now && is_any_silent && backup.url.is_some() {
            backup.unprotected = backup.unprotected.max(1);
        }
        Ok(backup)
    }

    /// Returns when a broker no longer responds to a small request. A step of a restore may take long.
    async fn await_silence(&self, broker: BrokerId) -> RequestError {
        let (known, mut request) = (self.cluster.metadata(), DescribeBucketRequest::new(false));
        request.topic = Some(TopicId::ZERO);
        let Some(address) = known.broker(broker) else {
            return ConnectError::UnknownBroker { broker }.into();
        };
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let deadline = tokio::time::Instant::now() + PROBE_TIMEOUT;
            match self.cluster.ask_at(address, &request, deadline).await {
                Ok(_) | Err(RequestError::Refused(_)) => {}
                Err(error) => return error,
            }
        }
    }

    /// Like [`Self::describe_backup`] with `copy_now`. Brokers also check that their objects exist, and take a
    /// consistent cut. Repeat the call until no partition is `unprotected`, and `lag` ends after `began`.
    pub async fn sync_backup(&self, began: Instant) -> Result<Backup, AdminError> {
        let (call, mut request) = (self.begin_call(), DescribeBucketRequest::new(true));
        let metadata = call.whole_cluster().await?;
        request.checked_within_ms = began.elapsed().as_millis().try_into().ok();
        call.backup_of(&metadata, request).await
    }

    /// The `target_lag`, `lag` and `unprotected` of one topic. All are 0 if it is not copied.
    ///
    /// # Errors
    /// When no broker says whether it is copied.
    pub async fn describe_topic_backup(&self, topic: &TopicMetadata) -> Result<Backup, AdminError> {
        let (call, mut request) = (&self.begin_call(), DescribeBucketRequest::new(false));
        request.topic = Some(topic.id);
        let leaders: BTreeSet<_> = topic.partitions.iter().filter_map(|it| it.leader).collect();
        let ask =
            |id| async move { Some((id, call.read(&Target::Broker(id), &request).await.ok()?)) };
        let responses: Vec<_> =
            join_all(leaders.into_iter().map(ask)).await.into_iter().flatten().collect();
        let mut backup = Backup::of(&responses, 0);
        if responses.is_empty() {
            let any = self.begin_call().read(&Target::Any, &request).await?;
            backup.target_lag = Duration::from_millis(any.target_lag_ms);
        }
        if !backup.target_lag.is_zero() {
            let reported = responses.iter().map(|(_, it)| u64::from(it.led_partitions)).sum();
            backup.unprotected += (topic.partitions.len() as u64).saturating_sub(reported);
        }
        Ok(backup)
    }

    /// Performs one step of a restore, within this `Admin`'s timeout. `tidemark cluster restore` shows
    /// the order of the steps.
    pub async fn restore(
        &self,
        mut request: RestoreRequest,
    ) -> Result<RestoreResponse, AdminError> {
        request.timeout_ms = self.timeout_ms();
        let controller = self.newest_metadata(Some(Vec::new())).await?.broker_id;
        let (asking, watching) =
            (pin!(self.ask_alone(controller, &request)), pin!(self.await_silence(controller)));
        match select(asking, watching).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right((error, _)) => Err(error.into()),
        }
    }
}

impl Backup {
    fn of(responses: &[(BrokerId, DescribeBucketResponse)], partitions: u64) -> Self {
        let url = responses.iter().find_map(|(_, response)| response.url.clone());
        let mut backup = Self { url, ..Self::default() };
        let mut unreported = if backup.url.is_some() { partitions } else { 0 };
        for (id, response) in responses {
            backup.target_lag =
                backup.target_lag.max(Duration::from_millis(response.target_lag_ms));
            backup.lag = backup.lag.max(Duration::from_millis(response.lag_ms));
            backup.partitions += u64::from(response.partitions);
            backup.unprotected += u64::from(response.unprotected);
            backup.size_bytes += response.size_bytes;
            if response.url.is_some() {
                unreported = unreported.saturating_sub(response.led_partitions.into());
            }
            backup.problems.extend(response.problems.iter().map(|it| format!("broker {id}: {it}")));
            let consistent_lag = response.consistent_lag_ms.map(Duration::from_millis);
            backup.consistent_lag = backup.consistent_lag.max(consistent_lag);
            backup.damaged_objects += response.damaged_objects;
            for warning in &response.warnings {
                if !backup.warnings.contains(warning) {
                    backup.warnings.push(warning.clone());
                }
            }
        }
        backup.unprotected += unreported;
        let copying = responses.iter().filter(|(_, response)| response.partitions > 0);
        let ages: Option<Vec<_>> = copying.map(|(_, response)| response.verified_age_ms).collect();
        let oldest = ages.filter(|_| unreported == 0).into_iter().flatten().max();
        backup.verified_age = oldest.map(Duration::from_millis);
        if responses.iter().map(|(_, it)| &it.url).collect::<BTreeSet<_>>().len() > 1 {
            let named = responses.iter().map(|(id, response)| {
                format!("broker {id} has {}", response.url.as_deref().unwrap_or("none"))
            });
            let named = named.collect::<Vec<_>>().join(", ");
            backup.problems.push(format!("all brokers need the same bucket_url, but {named}"));
        }
        backup
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(partitions: u32, verified_age_ms: Option<u64>) -> DescribeBucketResponse {
        let mut response = DescribeBucketResponse::default();
        response.url = Some("file:///backup".to_owned());
        (response.partitions, response.led_partitions) = (partitions, partitions);
        (response.verified_age_ms, response.damaged_objects) = (verified_age_ms, 1);
        response.warnings = vec!["set it".to_owned()];
        response
    }

    #[test]
    fn damage_adds_up_and_a_warning_of_all_brokers_appears_once() {
        let backup = Backup::of(&[(1, response(1, None)), (2, response(1, None))], 2);
        assert_eq!((backup.damaged_objects, backup.warnings.len()), (2, 1));
    }

    #[test]
    fn the_age_of_the_verification_is_known_only_if_all_leaders_report_it() {
        let age = |second, partitions| {
            Backup::of(&[(1, response(1, Some(5))), (2, second)], partitions).verified_age
        };
        assert_eq!(age(response(1, Some(9)), 2), Some(Duration::from_millis(9)));
        assert_eq!(age(response(0, None), 1), Some(Duration::from_millis(5)));
        assert_eq!(age(response(1, None), 2), None);
        assert_eq!(age(response(1, Some(9)), 3), None);
    }
}
