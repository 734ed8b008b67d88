//! Announces the jobs that a share group of Kafka may run after a promotion although it has finished them,
//! or never had them.

use std::collections::BTreeMap;

use tidemark_controller::names::quote;
use tidemark_mirror_core::{
    shares::Doubt,
    verdict::{Finding, Kind},
};
use tidemark_protocol::{
    TopicId, TopicPartition,
    messages::{GroupQueues, QueueOrigin},
};

use super::{
    Round,
    queue_source::{SourceQueues, group_in, progress_in},
    queues::Copied,
};
use crate::progress::gather;

/// Most partitions that get a warning of their own before a promotion, and in `status`.
const NAMED_MAX: usize = 500;
const NAMED_IN_STATUS_MAX: usize = 3;

/// `here` are this cluster's groups, in the order of their names, and `copies` has the source's topic ids.
pub(super) async fn report(
    round: &mut Round<'_>,
    source: &SourceQueues,
    here: &[GroupQueues],
    copies: &BTreeMap<TopicId, Copied<'_>>,
) {
    if source.states.is_empty() {
        return;
    }
    let progress = gather(round.mirrors, round.name).await.partitions;
    let mut findings = Vec::new();
    let is_final = round.mode.is_final();
    for theirs in &source.groups {
        let Some(states) = source.states.get(&theirs.group) else { continue };
        let ours = group_in(here, &theirs.group);
        for (source_id, copy) in theirs.topics.iter().filter_map(|(id, _)| copies.get_key_value(id))
        {
            let ours: BTreeMap<_, _> = progress_in(ours, copy.topic.id)
                .map(|summary| (summary.partition, summary))
                .collect();
            for partition in 0..copy.topic.partition_count() {
                let id = TopicPartition { topic_id: copy.topic.id, partition };
                let state = states.get(&TopicPartition { topic_id: *source_id, partition });
                let state = state.copied().unwrap_or_default();
                let ours = ours.get(&partition);
                // While the workers run, the start offset trails them all the time.
                let log = progress.get(&id).filter(|_| is_final || state.start.is_none());
                let state = state.or_copied(ours.and_then(|it| it.frontier));
                let doubt =
                    log.and_then(|log| state.doubt(log.log_start.unwrap_or(0)..log.high_watermark));
                // An operator or a worker has set the group's progress on the copy.
                let is_chosen_here = matches!(
                    ours.and_then(|it| it.origin),
                    Some(QueueOrigin::Own(at_ms)) if at_ms >= copy.state.since_ms
                );
                if let Some(doubt) = doubt.filter(|_| !is_chosen_here) {
                    findings.push(describe(&theirs.group, &copy.topic.name, partition, &doubt));
                }
            }
        }
    }
    let named_max = if is_final { NAMED_MAX } else { NAMED_IN_STATUS_MAX };
    if findings.len() > named_max {
        let more = findings.len() - named_max;
        findings.truncate(named_max);
        let text = format!("share groups may repeat jobs in {more} more partitions");
        findings.push(Kind::RepeatedJobs.of_mirror(text));
    }
    round.findings.extend(findings);
}

fn describe(group: &str, topic: &str, partition: u32, Doubt { jobs, finished }: &Doubt) -> Finding {
    let start = jobs.start;
    let count = jobs.end - jobs.start;
    let known = match finished {
        Some(finished) => format!(
            "Kafka has finished {finished} of them, but does not tell which; if those are the first, \
             the next is at offset {}",
            start + finished
        ),
        None => "Kafka does not tell how many of them it would deliver".to_owned(),
    };
    let text = format!(
        "up to {count} jobs of share group {} run here, from offset {start}; {known}; finish them on Kafka, \
         or choose the start here with `tidemark group seek GROUP {topic} --partition {partition} --to OFFSET`",
        quote(group)
    );
    Kind::RepeatedJobs.of_partition(topic, partition, text)
}
