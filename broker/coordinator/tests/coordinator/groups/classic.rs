//! Randomized runs of a classic group with lost responses, member crashes and coordinator
//! failovers.
//!
//! A generation never assigns a partition to two members, and a commit is accepted only in the
//! current generation. Once the faults stop, all members converge on one generation that covers all
//! partitions.

use std::collections::BTreeMap;

use proptest::prelude::*;
use tidemark_coordinator::{
    GroupConfig, Topics,
    groups::{
        ClassicHeartbeat, CommitOffsets, Committer, GroupRequest, GroupResponse, JoinGroup,
        JoinedGroup, LeaveGroup, LeavingMember, SyncGroup,
    },
};
use tidemark_protocol::{ErrorCode, messages::OffsetToCommit};

use super::world::{World, cases, partition, topic};

const GROUP: &str = "g";
const CLIENTS: usize = 4;
const PARTITIONS: u8 = 5;

#[derive(Clone, Debug)]
enum Step {
    /// The client sends its next request.
    Act(usize),
    /// The client takes its response, if there is one.
    Receive(usize),
    /// The response, or the connection it would arrive on, is lost.
    Lose(usize),
    Commit(usize),
    Leave(usize),
    Crash(usize),
    Wait(u64),
    FailOver {
        is_compacted: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let client = || 0..CLIENTS;
    prop_oneof![
        20 => client().prop_map(Step::Act),
        20 => client().prop_map(Step::Receive),
        1 => client().prop_map(Step::Lose),
        4 => client().prop_map(Step::Commit),
        1 => client().prop_map(Step::Leave),
        1 => client().prop_map(Step::Crash),
        3 => (1..300_u64).prop_map(Step::Wait),
        1 => any::<bool>().prop_map(|is_compacted| Step::FailOver { is_compacted }),
    ]
}

#[derive(Clone, Debug, Default)]
enum Phase {
    #[default]
    Outside,
    Joined(JoinedGroup),
    Stable {
        generation: i32,
        assignment: Vec<u8>,
    },
}

#[derive(Debug, Default)]
struct Client {
    number: usize,
    id: String,
    phase: Phase,
    /// The waiting request, and its generation.
    waiting: Option<(u64, i32)>,
}

impl Client {
    fn instance(&self) -> Option<String> {
        (self.number == 0).then(|| "static".to_owned())
    }

    fn generation(&self) -> i32 {
        match &self.phase {
            Phase::Outside => -1,
            Phase::Joined(joined) => joined.generation,
            Phase::Stable { generation, .. } => *generation,
        }
    }
}

struct Group {
    world: World,
    clients: Vec<Client>,
    next_id: u32,
    /// The member that got each partition in each generation.
    assigned: BTreeMap<(i32, u8), String>,
    last_commit: i32,
}

impl Group {
    fn new() -> Self {
        let topics: Topics = [topic(1, "a", PARTITIONS.into())].into_iter().collect();
        let config = GroupConfig {
            initial_rebalance_delay_ms: 50,
            classic_session_timeout_ms: (1, 10_000),
            ..GroupConfig::default()
        };
        let client = |number| Client { number, ..Client::default() };
        Self {
            world: World::new(config, topics),
            clients: (0..CLIENTS).map(client).collect(),
            next_id: 0,
            assigned: BTreeMap::new(),
            last_commit: 0,
        }
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Act(client) => self.act(*client),
            Step::Receive(client) => self.receive(*client),
            Step::Lose(client) => self.clients[*client].waiting = None,
            Step::Commit(client) => self.commit(*client),
            Step::Leave(client) => {
                let leaving = &mut self.clients[*client];
                let member = LeavingMember { member: leaving.id.clone(), instance: None };
                let leave = LeaveGroup { group: GROUP.to_owned(), members: vec![member] };
                *leaving = Client { number: *client, ..Client::default() };
                self.world.send(GroupRequest::LeaveGroup(leave));
            }
            Step::Crash(client) => {
                self.clients[*client] = Client { number: *client, ..Client::default() };
            }
            Step::Wait(ms) => self.world.wait(*ms),
            Step::FailOver { is_compacted } => {
                self.world.fail_over(*is_compacted);
                for client in &mut self.clients {
                    client.waiting = None;
                }
            }
        }
    }

    fn act(&mut self, index: usize) {
        self.next_id += 1;
        let client = &self.clients[index];
        if client.waiting.is_some() {
            return;
        }
        let (member, instance, generation) =
            (client.id.clone(), client.instance(), client.generation());
        let group = GROUP.to_owned();
        let request = match &client.phase {
            Phase::Outside => GroupRequest::JoinGroup(JoinGroup {
                group,
                member,
                new_member: format!("member-{}", self.next_id),
                require_known_member: index == 1,
                instance,
                session_timeout_ms: 600,
                rebalance_timeout_ms: 300,
                protocol_type: "consumer".to_owned(),
                protocols: vec![("range".to_owned(), vec![])],
                ..JoinGroup::default()
            }),
            Phase::Joined(joined) => {
                let assignments = (0..PARTITIONS).filter(|_| !joined.members.is_empty());
                let mut shares: BTreeMap<String, Vec<u8>> = BTreeMap::new();
                for number in assignments {
                    let member = &joined.members[usize::from(number) % joined.members.len()];
                    shares.entry(member.member.clone()).or_default().push(number);
                }
                let returns = joined.previous_leader.is_some();
                let assignments = if returns { BTreeMap::new() } else { shares };
                GroupRequest::SyncGroup(SyncGroup {
                    group,
                    member,
                    instance,
                    generation,
                    assignments,
                    ..SyncGroup::default()
                })
            }
            Phase::Stable { .. } => GroupRequest::ClassicHeartbeat(ClassicHeartbeat {
                group,
                member,
                instance,
                generation,
            }),
        };
        let token = self.world.send(request);
        self.clients[index].waiting = Some((token, generation));
    }

    fn receive(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let Some((token, generation)) = client.waiting else { return };
        let Some(outcome) = self.world.answer(token) else { return };
        client.waiting = None;
        match outcome {
            Ok(GroupResponse::MemberIdRequired { member }) => client.id = member,
            Ok(GroupResponse::JoinGroup(joined)) => {
                client.id.clone_from(&joined.member);
                client.phase = Phase::Joined(joined);
            }
            Ok(GroupResponse::SyncGroup(synced)) => {
                for number in &synced.assignment {
                    let owner =
                        self.assigned.entry((generation, *number)).or_insert(client.id.clone());
                    // The new process of a static member gets the assignment of the old one.
                    let is_same = *owner == client.id || client.instance().is_some();
                    assert!(is_same, "{number} is {owner}'s and {}'s in {generation}", client.id);
                    owner.clone_from(&client.id);
                }
                client.phase = Phase::Stable { generation, assignment: synced.assignment };
            }
            Ok(GroupResponse::ClassicHeartbeat) => {}
            Err(failure) if failure.code == ErrorCode::UnknownMember => {
                *client = Client { number: index, ..Client::default() };
            }
            Err(failure) if failure.code == ErrorCode::FencedInstance => {
                *client = Client { number: index, ..Client::default() };
            }
            Err(_) => client.phase = Phase::Outside,
            Ok(other) => panic!("{other:?}"),
        }
    }

    fn commit(&mut self, index: usize) {
        let client = &self.clients[index];
        let Phase::Stable { generation, assignment } = &client.phase else { return };
        let offset = |number: &u8| OffsetToCommit {
            partition: partition(1, (*number).into()),
            offset: 1,
            leader_epoch: None,
            metadata: String::new(),
        };
        let commit = CommitOffsets {
            group: GROUP.to_owned(),
            committer: Committer::Member {
                member: client.id.clone(),
                epoch: *generation,
                instance: client.instance(),
            },
            offsets: assignment.iter().map(offset).collect(),
        };
        if self.world.call(GroupRequest::CommitOffsets(commit)).is_ok() {
            assert!(*generation >= self.last_commit, "a commit of a generation that is over");
            self.last_commit = *generation;
        }
    }

    fn settle(&mut self) {
        for _ in 0..60 {
            for client in 0..CLIENTS {
                self.receive(client);
                self.act(client);
                self.receive(client);
            }
            self.world.wait(40);
        }
        let mut owners = BTreeMap::new();
        for client in &self.clients {
            let Phase::Stable { generation, assignment } = &client.phase else {
                panic!("{client:?} is not stable");
            };
            assert_eq!(*generation, self.clients[0].generation());
            for number in assignment {
                assert_eq!(owners.insert(*number, client.number), None);
            }
        }
        assert_eq!(owners.len(), usize::from(PARTITIONS));
        self.world.check_compacted();
    }
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn a_generation_assigns_every_partition_once(steps in prop::collection::vec(step(), 1..150)) {
        let mut group = Group::new();
        for step in &steps {
            group.run(step);
        }
        group.settle();
    }
}
