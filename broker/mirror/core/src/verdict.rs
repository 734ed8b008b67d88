//! Judges what the inspections of a mirror have found. One table serves every command.
//!
//! Invariants:
//!
//! 1. The weight of a finding depends on its kind, the command and the operator's waivers, never on its text.
//! 2. A promotion of some topics ignores only the findings about other topics.
//! 3. Nothing blocks a forced promotion.

use std::{collections::BTreeSet, fmt::Display, sync::Arc};

use tidemark_protocol::{
    PartitionIndex,
    messages::{ChangeMirrorResponse, MirrorWaiver},
    wildcard,
};

/// Most lines of each list of a verdict.
const LINES_MAX: usize = 600;

/// Declares [`Kind`] and its table. The columns are for `check` and `start`, `status`, and `promote`.
macro_rules! kinds {
    ($($(#[$doc:meta])+ $kind:ident: $start:ident, $status:ident, $promote:ident;)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind { $($(#[$doc])+ $kind,)+ }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind,)+];

            fn row(self) -> Row {
                use Weight::{Blocker, Note, Wait, Warning};
                match self {
                    $(Self::$kind => Row { start: $start, status: $status, promote: $promote },)+
                }
            }
        }
    };
}

kinds! {
    /// It needs no action.
    Information: Note, Note, Note;
    /// Something is not copied, or will differ here, and the operator may want to act.
    Caveat: Warning, Warning, Warning;
    /// The source or a broker here has not responded as it should, which may pass.
    Unavailable: Wait, Wait, Wait;
    /// The options select something that cannot be copied, or are invalid.
    Uncopyable: Blocker, Blocker, Blocker;
    /// The source's user may not read a topic or its settings.
    TopicDenied: Blocker, Blocker, Blocker;
    /// The source is secured, and this cluster is not.
    OpenCluster: Blocker, Warning, Warning;
    /// The new options lack some of the stored ones.
    DroppedOptions: Blocker, Warning, Warning;
    /// An adoption deletes records that only this cluster still has.
    OlderRecords: Blocker, Warning, Warning;
    /// A fail-back would not reverse the last promotion.
    WrongDirection: Blocker, Warning, Warning;
    /// A fail-back has to replace a topic that may have records of its own.
    Diverged: Blocker, Warning, Warning;
    /// An adoption would move a group back, or a fail-back delete its offsets with a topic.
    LocalOffsets: Blocker, Warning, Warning;
    /// The source has records or state that the copy does not have yet.
    Behind: Warning, Wait, Wait;
    /// A partition is no longer copied.
    Stopped: Warning, Blocker, Blocker;
    /// The offsets or the progress of a group cannot be copied.
    GroupUncopyable: Warning, Blocker, Blocker;
    /// The source's user lacks a right that only a promotion needs, as for the settings of a share group.
    RightMissing: Warning, Warning, Blocker;
    /// A schema cannot be copied with its id and version.
    SchemaConflict: Warning, Blocker, Blocker;
    /// The id of a copied topic's schema means another schema here.
    TakenSchemaId: Blocker, Blocker, Blocker;
    /// Copied records, such as dead letters, may name a schema id that means another schema here.
    AmbiguousSchemaId: Blocker, Warning, Blocker;
    /// Records of another cluster that lack their schema here may name the id of one of the source's.
    ClaimedSchemaId: Blocker, Blocker, Blocker;
    /// The source's next schemas get ids that are taken here.
    ThreatenedSchemaId: Blocker, Warning, Warning;
    /// A partition could not be compared with the source after an interruption.
    Unverified: Warning, Warning, Blocker;
    /// A share group of Kafka may run finished jobs again.
    RepeatedJobs: Warning, Warning, Blocker;
    /// The source has restricted writes, as a fence or as a revocation, and the operator has not said which.
    RestrictedWrites: Warning, Warning, Blocker;
    /// A DENY ACL that the promotion does not revert stops a user whose writes are to be restored.
    DeniedWrites: Warning, Warning, Blocker;
    /// This cluster may allow more than the source.
    LocalAccess: Warning, Warning, Blocker;
}

struct Row {
    start: Weight,
    status: Weight,
    promote: Weight,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    Note,
    Warning,
    /// It blocks the command, but may pass by itself. `status` calls it a problem.
    Wait,
    /// It blocks the command until somebody acts. `status` calls it a problem too.
    Blocker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Also `check`, `alter`, and the adoption of a fail-back.
    Start,
    /// An adoption and the promotion after it, in a dry run.
    FailBack,
    Status,
    Promote,
    ForcedPromote,
}

impl Kind {
    /// The waiver with which the operator accepts a finding of this kind.
    fn waiver(self) -> Option<MirrorWaiver> {
        match self {
            Self::OpenCluster => Some(MirrorWaiver::OpenCluster),
            Self::DroppedOptions => Some(MirrorWaiver::DroppedOptions),
            Self::OlderRecords => Some(MirrorWaiver::OlderRecords),
            Self::Diverged => Some(MirrorWaiver::DivergedRecords),
            Self::LocalAccess => Some(MirrorWaiver::LocalAccess),
            Self::AmbiguousSchemaId | Self::ClaimedSchemaId | Self::ThreatenedSchemaId => {
                Some(MirrorWaiver::SchemaIds)
            }
            _ => None,
        }
    }

    /// The advice that is added to a blocker. For the other kinds, the finding's text already has
    /// the advice.
    fn cure(self) -> Option<&'static str> {
        Some(match self {
            Self::OpenCluster => "secure this cluster with `security_dir`, or add --allow-open",
            Self::DroppedOptions => {
                "`tidemark mirror alter` changes only the options that are given, and --yes drops these"
            }
            Self::OlderRecords => {
                "add --export-dir DIR to save them there first, or delete them with `tidemark topic trim`"
            }
            Self::Diverged => {
                "add --export-dir DIR to save its own records there and copy it again"
            }
            Self::RestrictedWrites => {
                "name the users that were only fenced with --restore-writes USER, or add --restore-no-writes"
            }
            Self::DeniedWrites => {
                "remove them here with Kafka's `kafka-acls.sh --remove`, or leave that user out of --restore-writes"
            }
            Self::LocalAccess => "repeat the source's changes here, or add --keep-local-access",
            Self::AmbiguousSchemaId => "if no copied record names them, add --allow-id-overlap",
            Self::ClaimedSchemaId => {
                "if those records name no such id, or share the source's registry, add --allow-id-overlap"
            }
            Self::ThreatenedSchemaId => {
                "add --allow-id-overlap if the source will register no schema for the copied topics"
            }
            _ => return None,
        })
    }

    pub fn weight(self, command: Command, waivers: &[MirrorWaiver]) -> Weight {
        let Row { start, status, promote } = self.row();
        let weight = match command {
            Command::FailBack if promote == Weight::Blocker => promote,
            Command::Start | Command::FailBack => start,
            Command::Status => status,
            Command::Promote => promote,
            Command::ForcedPromote => promote.min(Weight::Warning),
        };
        let is_waived = self.waiver().is_some_and(|it| waivers.contains(&it));
        if is_waived { weight.min(Weight::Warning) } else { weight }
    }

    /// A finding about the whole mirror.
    pub fn of_mirror(self, text: impl Into<String>) -> Finding {
        Finding { kind: self, subject: Subject::Mirror, text: text.into() }
    }

    pub fn of_topic(self, topic: &str, text: impl Into<String>) -> Finding {
        Finding { kind: self, subject: Subject::Topic(topic.into()), text: text.into() }
    }

    pub fn of_partition(
        self,
        topic: &str,
        partition: PartitionIndex,
        text: impl Into<String>,
    ) -> Finding {
        let subject = Subject::Partition(topic.into(), partition);
        Finding { kind: self, subject, text: text.into() }
    }

    /// A finding whose text names the topic itself.
    pub fn naming(self, topic: &str, text: impl Into<String>) -> Finding {
        Finding { kind: self, subject: Subject::NamedTopic(topic.into()), text: text.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: Kind,
    pub subject: Subject,
    /// For the operator. Findings of one kind with the same text share a line.
    text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Mirror,
    Topic(Arc<str>),
    Partition(Arc<str>, PartitionIndex),
    /// A topic that is not put before the text.
    NamedTopic(Arc<str>),
}

impl Subject {
    fn topic(&self) -> Option<&str> {
        match self {
            Self::Mirror => None,
            Self::Topic(it) | Self::Partition(it, _) | Self::NamedTopic(it) => Some(it),
        }
    }

    fn label(&self) -> Option<String> {
        match self {
            Self::Mirror | Self::NamedTopic(_) => None,
            Self::Topic(topic) => Some(topic.to_string()),
            Self::Partition(topic, partition) => Some(format!("{topic}/{partition}")),
        }
    }
}

/// A command, as the operator has given it.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    pub command: Command,
    /// Patterns. Empty: all topics.
    pub topics: &'a [String],
    pub waivers: &'a [MirrorWaiver],
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The blockers, beginning with those that need an operator.
    pub blockers: Vec<String>,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
    pub needs_operator: bool,
}

impl Invocation<'_> {
    pub const STATUS: Self = Self { command: Command::Status, topics: &[], waivers: &[] };

    pub fn judge(self, findings: &[Finding]) -> Verdict {
        let is_chosen = |topic| self.topics.iter().any(|it| wildcard::matches(it, topic));
        let mut findings: Vec<_> = findings.iter().enumerate().collect();
        findings.retain(|(_, finding)| {
            self.topics.is_empty() || finding.subject.topic().is_none_or(is_chosen)
        });
        findings.sort_by_key(|(_, it)| (it.kind, &it.text));
        let mut lines: Vec<_> =
            findings.chunk_by(|(_, a), (_, b)| (a.kind, &a.text) == (b.kind, &b.text)).collect();
        let weight = |finding: &Finding| finding.kind.weight(self.command, self.waivers);
        lines.sort_by_key(|alike| (weight(alike[0].1) != Weight::Blocker, alike[0].0));
        let mut verdict = Verdict::default();
        for alike in lines {
            let first = alike[0].1;
            let subjects = alike.iter().map(|(_, it)| &it.subject);
            let list = match weight(first) {
                Weight::Note => &mut verdict.notes,
                Weight::Warning => &mut verdict.warnings,
                Weight::Wait | Weight::Blocker => &mut verdict.blockers,
            };
            if list.len() < LINES_MAX {
                list.push(self.line(first, &subjects.collect()));
            }
            verdict.needs_operator |= weight(first) == Weight::Blocker;
        }
        verdict
    }

    fn line(self, Finding { kind, text, .. }: &Finding, subjects: &BTreeSet<&Subject>) -> String {
        let names = some_of(subjects.iter().filter_map(|it| it.label()));
        let line = if names.is_empty() { text.clone() } else { format!("{names}: {text}") };
        let blocks = |command| kind.weight(command, self.waivers) >= Weight::Wait;
        let cure = kind.cure().map_or_default(|cure| format!("; {cure}"));
        match self.command {
            command if blocks(command) => line + &cure,
            Command::Start | Command::FailBack if blocks(Command::Promote) => {
                format!("this blocks a planned promotion: {line}{cure}")
            }
            _ => line,
        }
    }
}

impl Verdict {
    pub fn is_blocked(&self) -> bool {
        !self.blockers.is_empty()
    }

    pub fn write_to(self, response: &mut ChangeMirrorResponse) {
        response.warnings = [&self.warnings[..], &self.notes].concat();
        (response.blockers, response.notes) = (self.blockers, self.notes);
        response.needs_operator = self.needs_operator;
    }
}

/// The first few names, for a message.
pub fn some_of<T: Display>(names: impl IntoIterator<Item = T>) -> String {
    first_of(5, names)
}

pub fn first_of<T: Display>(count: usize, names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let named: Vec<_> = names.by_ref().take(count).map(|name| name.to_string()).collect();
    match names.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
