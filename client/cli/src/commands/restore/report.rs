//! What a restore has done and what it lacks, for people and for scripts.

use std::collections::BTreeSet;

use serde::Serialize;
use tidemark_protocol::{
    TimestampMs,
    messages::{BackupTopic, RestoreResponse},
};

use crate::{
    format::{
        output::{self, Page, Report, Rows, Tone},
        quantity,
    },
    session,
};

#[derive(Default, Serialize)]
pub(super) struct Restored {
    pub(super) dry_run: bool,
    pub(super) source: String,
    pub(super) at_ms: Option<TimestampMs>,
    pub(super) topics: Vec<Topic>,
    pub(super) group_offsets: u64,
    pub(super) schema_versions: u64,
    pub(super) acls_and_quotas: u64,
    /// Their passwords were not restored.
    pub(super) missing_users: Vec<String>,
    /// They have members, so their offsets were not restored.
    pub(super) active_groups: Vec<String>,
    /// Group offsets, queue progress and log starts are as of this time.
    pub(super) cut_ms: Option<TimestampMs>,
    /// Whether the records are as of that time too.
    pub(super) consistent: bool,
    pub(super) queue_partitions: u64,
    pub(super) users: u64,
    pub(super) warnings: Vec<String>,
    pub(super) shortfalls: Vec<String>,
    /// Whether a dry run knows the numbers of records.
    #[serde(skip)]
    pub(super) has_counts: bool,
    /// The warnings and shortfalls so far, which several steps may report.
    #[serde(skip)]
    pub(super) seen: BTreeSet<(bool, String)>,
}

#[derive(Serialize)]
pub(super) struct Topic {
    name: String,
    partitions: u32,
    replication_factor: u16,
    /// Counted by offsets.
    records: u64,
    max_timestamp_ms: Option<TimestampMs>,
    already_restored: bool,
    /// Offsets that are back because trims after the cut were undone.
    untrimmed: u64,
    /// Offsets after the consistent cut, which stay in the bucket.
    left_out: u64,
    /// The limits of retention and compaction that were removed, as `NAME=VALUE`.
    suspended: Vec<String>,
}

impl From<BackupTopic> for Topic {
    fn from(topic: BackupTopic) -> Self {
        Self {
            name: topic.name,
            partitions: topic.partitions,
            replication_factor: topic.replication_factors.1,
            records: topic.records,
            max_timestamp_ms: topic.max_timestamp_ms,
            already_restored: topic.is_restored,
            untrimmed: topic.untrimmed,
            left_out: topic.left_out,
            suspended: topic.suspended,
        }
    }
}

impl Topic {
    /// What the table does not show.
    fn remarks(&self, is_dry_run: bool) -> Vec<String> {
        let name = &self.name;
        if self.already_restored {
            return vec![format!("{name}: already restored, and left as it is")];
        }
        let (are, is) = if is_dry_run { ("would be", "would be") } else { ("are", "is") };
        let mut remarks = Vec::new();
        if self.untrimmed > 0 {
            let records = quantity::counted(self.untrimmed, "record");
            remarks.push(format!("{name}: trims of {records} after the cut {are} undone"));
        }
        if self.left_out > 0 {
            let records = quantity::counted(self.left_out, "record");
            remarks.push(format!("{name}: the bucket has {records} after the cut"));
        }
        if !self.suspended.is_empty() {
            let settings = self.suspended.join(" --set ");
            let cleanup = if settings.contains("compaction") { "cleanup" } else { "retention" };
            remarks.push(format!(
                "{name}: {cleanup} {is} suspended; once you have copied what you need, `tidemark topic alter \
                 {name} --set {settings}` resumes it, which can delete restored records"
            ));
        }
        remarks
    }
}

impl Restored {
    /// Takes what every step may report.
    pub(super) fn add(&mut self, response: &RestoreResponse) {
        self.source.clone_from(&response.cluster_id);
        let mut is_new =
            |is_shortfall, text: &String| self.seen.insert((is_shortfall, text.clone()));
        self.warnings.extend(response.warnings.iter().filter(|it| is_new(false, it)).cloned());
        self.shortfalls.extend(response.shortfalls.iter().filter(|it| is_new(true, it)).cloned());
    }

    pub(super) fn is_complete(&self) -> bool {
        self.active_groups.is_empty() && self.shortfalls.is_empty()
    }

    /// `None` unless the restore is to a consistent cut, after which the bucket has `left_out` offsets.
    pub(super) fn describe_consistent_cut(&self, left_out: u64) -> Option<String> {
        let ms = self.cut_ms.filter(|_| self.consistent)?;
        let (time, age) = (quantity::timestamp(ms), quantity::ago(ms, session::now_ms()));
        let rest = match left_out {
            0 => "the bucket has no later records of these topics".to_owned(),
            count => format!(
                "it leaves out {}, which `tidemark topic restore TOPIC --from {} --latest --as NAME` can still restore",
                quantity::counted(count, "later record"),
                self.source
            ),
        };
        Some(format!("consistent cut: {time} ({age}); {rest}"))
    }

    /// Prints the warnings and shortfalls so far to standard error.
    pub(super) fn note_findings(&self) {
        self.findings().for_each(|(line, _)| output::note(line));
    }

    fn findings(&self) -> impl Iterator<Item = (String, Tone)> {
        let warnings = self.warnings.iter().map(|it| (format!("warning: {it}"), Tone::Plain));
        warnings.chain(self.shortfalls.iter().map(|it| (format!("shortfall: {it}"), Tone::Bad)))
    }

    fn rows(&self) -> Rows {
        let mut rows = Rows::new(&["TOPIC", ">PARTITIONS", ">REPLICAS", ">RECORDS", "NEWEST"]);
        let has_counts = !self.dry_run || self.has_counts;
        for topic in &self.topics {
            rows.push(vec![
                topic.name.clone(),
                topic.partitions.to_string(),
                topic.replication_factor.to_string(),
                if has_counts { quantity::count(topic.records) } else { "-".to_owned() },
                topic.max_timestamp_ms.map_or("-".to_owned(), quantity::timestamp),
            ]);
        }
        rows
    }

    fn summary(&self, page: &mut Page) {
        let new = self.topics.iter().filter(|topic| !topic.already_restored).count();
        let (topics, source) = (quantity::counted(new as u64, "topic"), &self.source);
        if self.dry_run {
            return page
                .line(&format!("would restore {topics} from cluster {source}"), Tone::Plain);
        }
        let tone = if self.is_complete() { Tone::Good } else { Tone::Plain };
        let offsets = quantity::counted(self.group_offsets, "group offset");
        let access = match self.acls_and_quotas {
            0 => String::new(),
            count => format!(", and {count} ACLs and quotas,"),
        };
        page.line(&format!("restored {topics} and {offsets}{access} from cluster {source}"), tone);
        for (count, what, unit) in [
            (self.schema_versions, "", "schema version"),
            (self.queue_partitions, "the progress of queues in ", "partition"),
            (self.users, "", "user"),
        ] {
            if count > 0 {
                page.line(&format!("restored {what}{}", quantity::counted(count, unit)), tone);
            }
        }
    }
}

impl Report for Restored {
    const SCHEMA: &'static str = "tidemark/restore/1";

    fn page(&self, page: &mut Page) {
        page.table(&self.rows());
        self.summary(page);
        let left_out = self.topics.iter().map(|topic| topic.left_out).sum();
        if let Some(line) = self.describe_consistent_cut(left_out) {
            page.line(&line, Tone::Plain);
        }
        match self.cut_ms.filter(|_| !self.consistent) {
            Some(ms @ 1..) => {
                let cut = quantity::timestamp(ms);
                let line = format!("cut: group offsets, queues and log starts are as of {cut}");
                page.line(&line, Tone::Plain);
            }
            Some(_) => page.line("cut: none, so groups start from the beginning", Tone::Plain),
            None => {}
        }
        if self.topics.iter().any(|topic| topic.records > 0) {
            let line = "objects that stay in the bucket were checked by size; `tidemark bucket verify \
                        URL --deep` checks their contents";
            page.line(line, Tone::Plain);
        }
        for remark in self.topics.iter().flat_map(|topic| topic.remarks(self.dry_run)) {
            page.line(&remark, Tone::Plain);
        }
        if !self.missing_users.is_empty() {
            let users = self.missing_users.join(", ");
            page.line(
                &format!(
                    "passwords are restored only with the source's `bucket_key_file`; without it, \
                     `tidemark user create` again: {users}"
                ),
                Tone::Bad,
            );
        }
        if !self.active_groups.is_empty() {
            let groups = self.active_groups.join(", ");
            page.line(
                &format!("these groups have members, so their offsets were not restored: {groups}"),
                Tone::Bad,
            );
        }
        self.findings().for_each(|(line, tone)| page.line(&line, tone));
        if !self.shortfalls.is_empty() {
            let shortfalls = quantity::counted(self.shortfalls.len() as u64, "shortfall");
            page.line(&format!("incomplete: {shortfalls}"), Tone::Bad);
        }
    }

    fn names(&self) -> Vec<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;

    use super::*;

    #[test]
    fn a_finding_of_several_steps_is_listed_once_and_only_a_shortfall_counts() {
        let (mut report, mut response) = (Restored::default(), RestoreResponse::default());
        response.warnings = vec!["the time is approximate".to_owned()];
        report.add(&response);
        assert!(report.is_complete());
        response.shortfalls = vec!["orders/1 has no manifest".to_owned()];
        report.add(&response);
        report.add(&response);
        assert_eq!((report.findings().count(), report.is_complete()), (2, false));
    }

    #[test]
    fn suspended_retention_comes_with_the_command_that_sets_it_again() {
        let mut topic = BackupTopic::new(TopicId::ZERO, "t".to_owned(), 1, (1, 1));
        topic.suspended = vec!["retention_ms=5".to_owned(), "retention_bytes=7".to_owned()];
        let command = "`tidemark topic alter t --set retention_ms=5 --set retention_bytes=7`";
        assert!(Topic::from(topic).remarks(false)[0].contains(command));
    }
}
