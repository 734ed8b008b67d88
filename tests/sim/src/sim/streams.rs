//! The part of the simulation that covers Streams groups: the application and its members, and the
//! checks that apply only to them.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::kafka::streams::{KeyValue, Subtopology, TopicInfo, Topology};

use super::{
    client::{
        member::GroupEvent,
        streams::{Application, SUBTOPOLOGY, StreamsMember},
    },
    shape::{GROUPS, LEDGER},
    world::{FIRST_STREAMS_MEMBER, World},
};
use crate::oracle::Verdict;

const GROUP: &str = "application";
const CHANGELOG: &str = "application-changelog";

impl World {
    /// Starts the Streams application, if the run has one.
    pub(super) fn begin_streams(&mut self) {
        if !self.shape.has_streams {
            return;
        }
        // A separate random source keeps these draws from changing the other runs.
        let mut apart = self.core.random.clone().fork();
        let topology = self.topology();
        let count = u32::try_from(apart.between(2, 6)).expect("the number is small");
        for id in (FIRST_STREAMS_MEMBER..).take(count as usize) {
            let application = Application {
                group: GROUP.to_owned(),
                process: format!("process-{}", apart.between(0, 3)),
                topology: topology.clone(),
                is_static: apart.one_in(4),
                restarts_often: self.shape.members_restart_often,
            };
            let (nodes, max_bytes) = (self.shape.nodes.clone(), self.shape.fetch_bytes);
            let member = StreamsMember::new(id, application, nodes, max_bytes, &mut self.core);
            self.streams.insert(id, member);
        }
    }

    /// The brokers create the changelog. Runs with a bucket or with damage know all their topics
    /// beforehand, so there the ledger is its own changelog, as the source of a table can be.
    fn topology(&self) -> Topology {
        let mut changelog = TopicInfo::new(LEDGER);
        if self.shape.bucket.is_none() && !self.shape.survives_damage {
            changelog = TopicInfo::new(CHANGELOG);
            let sizes = ["max_batch_bytes", "segment_bytes"];
            changelog.topic_configs = sizes.map(|name| KeyValue::new(name, "65536")).into();
        }
        let mut subtopology = Subtopology::default();
        (subtopology.id, subtopology.source_topics) =
            (SUBTOPOLOGY.to_owned(), vec![LEDGER.to_owned()]);
        subtopology.state_changelog_topics = vec![changelog];
        let mut topology = Topology::default();
        topology.subtopologies = vec![subtopology];
        topology
    }

    /// S21 for processes: at no time do two members of a process have the same task, in any role.
    pub(super) fn after_streams_member(&mut self, client: u32) -> Verdict {
        let Some(member) = self.streams.get_mut(&client) else { return Ok(()) };
        let (events, name) = (member.take_copies(), member.name());
        let process = member.application.process.clone();
        if events.is_empty() || self.topic_may_have_lost_data(GROUPS) {
            return Ok(());
        }
        let (claims, now_us) = (&mut self.model.claims, self.core.now_us());
        for event in events {
            match event {
                GroupEvent::Claims { partition, until_us } => {
                    claims.claimed(&(process.clone(), partition), &name, now_us, until_us)?;
                }
                GroupEvent::Drops { partition } => {
                    let prefix = format!("member-{client}-");
                    claims.dropped(&(process.clone(), partition), &prefix, now_us);
                }
                other => unreachable!("{other:?} is not about a copy of a task"),
            }
        }
        Ok(())
    }

    /// L10 for the Streams group: describes a task that is not active on exactly one member, or that lacks
    /// its standby although there is a process for it.
    pub fn unassigned_task(&self) -> Option<String> {
        let (mut copies, mut processes) = (BTreeMap::<_, (usize, usize)>::new(), BTreeSet::new());
        for member in self.streams.values() {
            let Some(tasks) = member.settled() else {
                return Some(format!("{} of {GROUP} has no stable assignment", member.name()));
            };
            processes.insert(&member.application.process);
            for task in &tasks.active {
                copies.entry(*task).or_default().0 += 1;
            }
            for task in &tasks.standby {
                copies.entry(*task).or_default().1 += 1;
            }
        }
        let ledger = self.model.metadata.image.topic(LEDGER).filter(|_| !processes.is_empty())?;
        let expected = (1, usize::from(processes.len() > 1));
        let task =
            (0..ledger.partition_count()).find(|task| copies.get(task) != Some(&expected))?;
        let found = copies.get(&task);
        Some(format!("task {task} of {GROUP} has {found:?} active and standby copies"))
    }
}
