//! How far a node's backup is, for metrics, `tidemark bucket status` and the console.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use tidemark_controller::Image;

use super::{BucketHandle, is_copied};
use crate::{
    metrics::{Scrape, table},
    partitions::view::PartitionView,
};

/// Most problems of partitions that are listed.
const PROBLEMS_MAX: usize = 5;

/// Of the partitions that a broker leads, and of the catalog.
#[derive(Debug, Default)]
pub(crate) struct Status {
    pub(crate) lag: Duration,
    pub(crate) partitions: u32,
    pub(crate) unprotected: u32,
    failing: u32,
    /// By topic.
    pub(crate) sizes: BTreeMap<Arc<str>, u64>,
    /// With the topic that each concerns, if any.
    pub(crate) problems: Vec<(Option<Arc<str>>, String)>,
}

/// Samples the high watermark for the recovery point. `now` must have been read before the call.
pub(crate) fn observe(view: &PartitionView, now: Instant) {
    if let Ok(epoch) = view.leader_epoch(None)
        && let Ok(high_watermark) = view.latest_offset()
    {
        view.remote.lead(Some(epoch), |it| it.progress.observe(now, high_watermark));
    }
}

impl Status {
    pub(crate) fn of(
        handle: &BucketHandle,
        image: &Image,
        views: &[Arc<PartitionView>],
        now: Instant,
    ) -> Self {
        let mut status = Self::default();
        let lag =
            |since: Option<Instant>| since.map_or(Duration::ZERO, |it| now.duration_since(it));
        {
            let state = handle.state();
            let problems = state.check_problem.iter().chain(&state.catalog_problem);
            status.problems.extend(problems.map(|problem| (None, problem.clone())));
            status.lag =
                lag(state.cataloged.filter(|it| it.0 < image.metadata_index()).map(|it| it.1));
        }
        for view in views {
            if !image.topic_by_id(view.id.topic_id).is_some_and(|topic| is_copied(topic)) {
                continue;
            }
            observe(view, now);
            view.remote.lead(None, |it| {
                status.partitions += 1;
                status.unprotected += u32::from(!it.progress.is_settled());
                status.lag = status.lag.max(lag(it.progress.uncopied_since()));
                let bytes = it.source.as_ref().map_or(0, |source| source.manifest.size_bytes());
                *status.sizes.entry(Arc::clone(&view.topic)).or_default() += bytes;
                status.failing += u32::from(it.problem.is_some());
                if let Some(problem) = &it.problem
                    && status.problems.len() < PROBLEMS_MAX
                {
                    let problem = format!("{}: {problem}", view.name());
                    status.problems.push((Some(Arc::clone(&view.topic)), problem));
                }
            });
        }
        status
    }

    pub(crate) fn scrape(&self, handle: &BucketHandle, scrape: &Scrape) {
        scrape.gauge_f64(&table::BUCKET_LAG, &[], self.lag.as_secs_f64());
        scrape.gauge_f64(&table::BUCKET_TARGET_LAG, &[], handle.timing.lag.as_secs_f64());
        let Self { partitions, unprotected, failing, .. } = *self;
        for (state, count) in
            [("copied", partitions), ("unprotected", unprotected), ("failing", failing)]
        {
            scrape.gauge(&table::BUCKET_PARTITIONS, &[state], count.into());
        }
        for (topic, bytes) in &self.sizes {
            scrape.gauge(&table::BUCKET_SIZE, &[topic], *bytes);
        }
    }
}
