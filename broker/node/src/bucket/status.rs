//! How far a node's backup is, for metrics, `tidemark bucket status` and the console.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use tidemark_controller::Image;
use tidemark_partitions::{
    remote::{DOWNLOAD_CURE, Leadership, Sample},
    view::PartitionView,
};
use tidemark_protocol::{Offset, quantity};
use tidemark_runtime::{
    clock::Clock,
    metrics::{Scrape, table},
};

use super::{BucketHandle, is_copied, millis};

/// Most problems of partitions that are listed.
const PROBLEMS_MAX: usize = 5;

/// Of the partitions that a broker leads, and of the catalog.
#[derive(Debug, Default)]
pub struct Status {
    pub lag: Duration,
    /// On the active controller's node.
    pub cut_lag: Option<Duration>,
    pub partitions: u32,
    pub unprotected: u32,
    /// When each of the other partitions was last swept.
    pub swept_at: Vec<Option<Instant>>,
    failing: u32,
    node_problems: usize,
    unlisted_problems: u64,
    pub damaged_objects: u64,
    pub verified_age: Option<Duration>,
    /// By topic.
    pub sizes: BTreeMap<Arc<str>, u64>,
    /// With the topic that each concerns, if any.
    pub problems: Vec<(Option<Arc<str>>, String)>,
}

impl BucketHandle {
    /// Samples the offsets of a partition that is led here.
    pub fn observe(&self, view: &PartitionView, clock: &Clock) {
        let (before, before_ms) = (clock.now(), clock.wall_ms());
        let scanned_ms = self.state().scanned_ms.max(clock.started_wall_ms());
        let Ok(epoch) = view.leader_epoch(None) else { return };
        // The high watermark is read last, so that it covers the other.
        let last_stable_offset = view.last_stable_offset();
        let Ok(high_watermark) = view.latest_offset() else { return };
        let after_ms = clock.event_ms() + 1;
        let sample = Sample { before, before_ms, high_watermark, last_stable_offset, after_ms };
        let precision_ms = millis(self.timing.lag / 2);
        view.remote.lead(Some(epoch), |it| it.progress.observe(sample, scanned_ms, precision_ms));
    }
}

impl Status {
    pub fn of(
        handle: &BucketHandle,
        image: &Image,
        views: &[Arc<PartitionView>],
        clock: &Clock,
    ) -> Self {
        let (mut status, now) = (Self::default(), clock.now());
        {
            let state = handle.state();
            let key = handle.key.as_ref().and_then(|key| key.as_ref().err());
            let problems = [
                &state.check_problem,
                &state.catalog_problem,
                &state.sharing_problem,
                &state.key_problem,
            ];
            let problems = problems.into_iter().flatten().chain(key);
            status.problems.extend(problems.map(|problem| (None, problem.clone())));
            status.node_problems = status.problems.len();
            let behind = state.cataloged.filter(|it| it.0 < image.metadata_index());
            status.lag = behind.map_or(Duration::ZERO, |it| now.duration_since(it.1));
            status.cut_lag = state.cut.map(|cut| now.duration_since(cut.current_at));
        }
        for view in views {
            if image.topic_by_id(view.id.topic_id).is_some_and(|topic| is_copied(topic)) {
                handle.observe(view, clock);
                // Read first, because they take the same lock.
                let (replaceable, import_end) =
                    (view.replaceable_start(), view.remote.import_end());
                view.remote
                    .lead(None, |it| status.add(view, replaceable, import_end, it, clock.now()));
            }
        }
        if status.unlisted_problems > 0 {
            let more = quantity::counted(status.unlisted_problems, "more problem");
            status
                .problems
                .push((None, format!("{more} of partitions; the broker's log has them")));
        }
        status
    }

    fn add(
        &mut self,
        view: &PartitionView,
        replaceable_start: Offset,
        import_end: Offset,
        led: &Leadership,
        now: Instant,
    ) {
        self.partitions += 1;
        self.unprotected += u32::from(!led.progress.is_settled());
        self.swept_at.extend(led.progress.is_settled().then_some(led.swept_at));
        let since = led.progress.uncopied_since();
        self.lag = self.lag.max(since.map_or(Duration::ZERO, |it| now.duration_since(it)));
        let bytes = led.source.as_ref().map_or(0, |source| source.manifest.size_bytes());
        *self.sizes.entry(Arc::clone(&view.topic)).or_default() += bytes;
        self.failing += u32::from(led.problem.is_some());
        self.damaged_objects += led.damaged.len() as u64;
        let age = led.verified.map(|(at, ms)| now.duration_since(at) + Duration::from_millis(ms));
        self.verified_age = self.verified_age.max(age);
        let damage = led.damaged.first_key_value().map(|(base, problem)| {
            let more = match led.damaged.len() - 1 {
                0 => String::new(),
                count => format!(" (and {count} more objects)"),
            };
            let cure = if *base < import_end {
                DOWNLOAD_CURE
            } else if *base < replaceable_start {
                "no disk has these records: put the objects back, or give them up with `tidemark \
                 topic trim`"
            } else {
                "the broker uploads the records again"
            };
            format!("{problem}{more}; {cure}")
        });
        for problem in led.problem.iter().chain(&damage) {
            if self.problems.len() < self.node_problems + PROBLEMS_MAX {
                let problem = format!("{}: {problem}", view.name());
                self.problems.push((Some(Arc::clone(&view.topic)), problem));
            } else {
                self.unlisted_problems += 1;
            }
        }
    }

    pub fn scrape(&self, handle: &BucketHandle, scrape: &Scrape) {
        scrape.gauge_f64(&table::BUCKET_LAG, &[], self.lag.as_secs_f64());
        scrape.gauge_f64(&table::BUCKET_TARGET_LAG, &[], handle.timing.lag.as_secs_f64());
        let seconds = |time: Option<Duration>| time.unwrap_or_default().as_secs_f64();
        scrape.gauge_f64(&table::BUCKET_CUT_LAG, &[], seconds(self.cut_lag));
        scrape.gauge_f64(&table::BUCKET_CONSISTENT_LAG, &[], seconds(self.cut_lag));
        scrape.gauge_f64(&table::BUCKET_CUT_PAUSE, &[], handle.state().cut_pause.as_secs_f64());
        scrape.gauge_f64(&table::BUCKET_VERIFIED_AGE, &[], seconds(self.verified_age));
        scrape.gauge(&table::BUCKET_DAMAGED, &[], self.damaged_objects);
        scrape.gauge(&table::BUCKET_PROBLEMS, &[], self.node_problems as u64);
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
