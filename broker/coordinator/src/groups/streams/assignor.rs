//! Assigns the tasks of a Streams group. A pure function.
//!
//! The members' counts of active tasks differ by at most one. Within that bound, a task goes to where its
//! state is: to its previous owner, to a standby, or to the member that has reported the highest offset.
//! Standbys then even out the total load. No process gets a task twice.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::record::{Role, Task, Tasks};

/// Most rounds in which standbys move to members with less load. A few are enough.
const BALANCING_ROUNDS_MAX: usize = 16;

/// A member, as the assignor sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) process: &'a str,
    /// Its previous target.
    pub(super) before: Option<&'a Tasks>,
    /// How far its local state has followed each task.
    pub(super) offsets: Option<&'a BTreeMap<Task, i64>>,
}

/// The tasks of one subtopology.
#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    pub(super) tasks: u32,
    /// 0 for a subtopology without state.
    pub(super) standby_replicas: u32,
}

/// Why a member is a good place for a task, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Had(Role),
    HasState,
}

/// For each task, the indexes of the members with a claim, best first.
type Claims = BTreeMap<Task, Vec<(Claim, Reverse<Option<i64>>, usize)>>;

/// Returns the tasks of each member, in the order of `members`.
pub(super) fn assign(work: &[Work], members: &[Candidate<'_>]) -> Vec<Tasks> {
    let mut placement = Placement::new(members);
    if !members.is_empty() {
        let (tasks, claims) = (all_tasks(work), claims(members));
        place_active(&mut placement, &tasks, &claims);
        place_standbys(&mut placement, &tasks, work, &claims);
        balance_standbys(&mut placement);
    }
    placement.tasks
}

/// How many active and standby tasks [`assign`] returns in all.
pub(super) fn assigned_count(work: &[Work], members: &[Candidate<'_>]) -> usize {
    let processes = members.iter().map(|member| member.process).collect::<BTreeSet<_>>().len();
    let copies = |one: &Work| (1 + one.standby_replicas as usize).min(processes);
    work.iter().map(|one| one.tasks as usize * copies(one)).sum()
}

fn all_tasks(work: &[Work]) -> Vec<Task> {
    let tasks = work.iter().enumerate().flat_map(|(subtopology, one)| {
        (0..one.tasks).map(move |partition| Task { subtopology, partition })
    });
    tasks.collect()
}

fn claims(members: &[Candidate<'_>]) -> Claims {
    let mut claims = Claims::new();
    for (index, member) in members.iter().enumerate() {
        let had = member.before.into_iter().flatten().map(|(task, role)| (task, Claim::Had(*role)));
        let has = member.offsets.into_iter().flatten().map(|(task, _)| (task, Claim::HasState));
        for (task, claim) in had.chain(has) {
            let offset = member.offsets.and_then(|offsets| offsets.get(task).copied());
            claims.entry(*task).or_default().push((claim, Reverse(offset), index));
        }
    }
    for of_task in claims.values_mut() {
        of_task.sort_unstable();
    }
    claims
}

fn claimants(claims: &Claims, task: Task) -> impl Iterator<Item = (Claim, usize)> {
    claims.get(&task).into_iter().flatten().map(|(claim, _, member)| (*claim, *member))
}

fn place_active(placement: &mut Placement, tasks: &[Task], claims: &Claims) {
    let members = placement.tasks.len();
    // Every member gets `share` tasks, and `extra` of them get one more.
    let (share, mut extra) = (tasks.len() / members, tasks.len() % members);
    let mut left = tasks.to_vec();
    // In this order, a member that has too many tasks gives up some of each subtopology.
    left.sort_by_key(|task| (task.partition, task.subtopology));
    for weakest in [Claim::Had(Role::Active), Claim::HasState] {
        left.retain(|task| {
            let claimants = claimants(claims, *task).take_while(|(claim, _)| *claim <= weakest);
            // The members of a process share its state.
            let mut places = claimants.flat_map(|(_, member)| {
                let sibling = (weakest == Claim::HasState).then(|| placement.idlest_beside(member));
                std::iter::once(member).chain(sibling)
            });
            let room = share + usize::from(extra > 0);
            let found = places.find(|member| placement.load(*member) < room);
            drop(places);
            let Some(member) = found else { return true };
            extra -= usize::from(placement.load(member) == share);
            placement.add(member, *task, Role::Active);
            false
        });
    }
    // In this order, the tasks of each subtopology are spread over the members.
    left.sort_unstable();
    for task in left {
        let member = placement.idlest_for(task).expect("no process has the task");
        placement.add(member, task, Role::Active);
    }
}

fn place_standbys(placement: &mut Placement, tasks: &[Task], work: &[Work], claims: &Claims) {
    let mut unplaced = Vec::new();
    for task in tasks.iter().copied() {
        let mut missing = work[task.subtopology].standby_replicas;
        // A standby stays in place, even if the previous owner could be one now.
        let standbys = claimants(claims, task).filter(|it| it.0 == Claim::Had(Role::Standby));
        for (_, member) in standbys.chain(claimants(claims, task)) {
            if missing > 0 && !placement.is_in_process_of(member, task) {
                placement.add(member, task, Role::Standby);
                missing -= 1;
            }
        }
        unplaced.extend((0..missing).map(|_| task));
    }
    for task in unplaced {
        if let Some(member) = placement.idlest_for(task) {
            placement.add(member, task, Role::Standby);
        }
    }
}

/// Moves a standby only if that makes the load more even, so a balanced assignment does not change.
fn balance_standbys(placement: &mut Placement) {
    for _ in 0..BALANCING_ROUNDS_MAX {
        let mut has_moved = false;
        for member in 0..placement.tasks.len() {
            let standbys = placement.tasks[member].iter().filter(|it| it.1 == Role::Standby);
            for task in standbys.map(|it| it.0).collect::<Vec<_>>() {
                if placement.load(member) <= placement.least_load() + 1 {
                    break;
                }
                placement.remove(member, task, Role::Standby);
                let idlest = placement.idlest_for(task).expect("its own process can take it");
                let is_better = placement.load(idlest) < placement.load(member);
                placement.add(if is_better { idlest } else { member }, task, Role::Standby);
                has_moved |= is_better;
            }
        }
        if !has_moved {
            return;
        }
    }
}

/// An assignment under construction, with indexes by load.
struct Placement {
    tasks: Vec<Tasks>,
    process_of: Vec<usize>,
    processes: Vec<Process>,
    /// The [`Process::rank`] and the index of every process.
    by_load: BTreeSet<((usize, usize), usize)>,
}

#[derive(Default)]
struct Process {
    tasks: BTreeSet<Task>,
    /// The load and the index of each member.
    members: BTreeSet<(usize, usize)>,
}

impl Process {
    /// The load and the index of its member with the least load.
    fn idlest(&self) -> (usize, usize) {
        *self.members.first().expect("a process has a member")
    }

    /// The least load of a member, and then the mean load in thousandths.
    fn rank(&self) -> (usize, usize) {
        (self.idlest().0, 1000 * self.tasks.len() / self.members.len())
    }
}

impl Placement {
    fn new(members: &[Candidate<'_>]) -> Self {
        let (mut indexes, mut processes) = (BTreeMap::new(), Vec::<Process>::new());
        let mut process_of = Vec::with_capacity(members.len());
        for (member, candidate) in members.iter().enumerate() {
            let process = *indexes.entry(candidate.process).or_insert(processes.len());
            processes.resize_with(indexes.len(), Process::default);
            processes[process].members.insert((0, member));
            process_of.push(process);
        }
        let by_load = processes.iter().map(Process::rank).zip(0..).collect();
        Self { tasks: vec![Tasks::new(); members.len()], process_of, processes, by_load }
    }

    fn load(&self, member: usize) -> usize {
        self.tasks[member].len()
    }

    fn least_load(&self) -> usize {
        self.by_load.first().map_or(0, |((load, _), _)| *load)
    }

    fn is_in_process_of(&self, member: usize, task: Task) -> bool {
        self.processes[self.process_of[member]].tasks.contains(&task)
    }

    /// The member with the least load in this one's process.
    fn idlest_beside(&self, member: usize) -> usize {
        self.processes[self.process_of[member]].idlest().1
    }

    /// The member with the least load in the processes that do not have the task.
    fn idlest_for(&self, task: Task) -> Option<usize> {
        let mut processes = self.by_load.iter().map(|(_, process)| &self.processes[*process]);
        processes.find(|process| !process.tasks.contains(&task)).map(|process| process.idlest().1)
    }

    fn add(&mut self, member: usize, task: Task, role: Role) {
        self.edit(member, |own, of_process| own.insert((task, role)) && of_process.insert(task));
    }

    fn remove(&mut self, member: usize, task: Task, role: Role) {
        self.edit(member, |own, of_process| own.remove(&(task, role)) && of_process.remove(&task));
    }

    fn edit(&mut self, member: usize, edit: impl FnOnce(&mut Tasks, &mut BTreeSet<Task>) -> bool) {
        let index = self.process_of[member];
        let (own, process) = (&mut self.tasks[member], &mut self.processes[index]);
        self.by_load.remove(&(process.rank(), index));
        process.members.remove(&(own.len(), member));
        assert!(edit(own, &mut process.tasks), "a process has a task at most once");
        process.members.insert((own.len(), member));
        self.by_load.insert((process.rank(), index));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PROCESSES: [&str; 4] = ["a", "b", "c", "d"];

    fn members<'a>(processes: &[usize], before: &'a [Tasks]) -> Vec<Candidate<'a>> {
        let member = |(index, process): (usize, &usize)| Candidate {
            process: PROCESSES[*process],
            before: before.get(index),
            offsets: None,
        };
        processes.iter().enumerate().map(member).collect()
    }

    fn active(tasks: &Tasks) -> BTreeSet<Task> {
        tasks.iter().filter(|it| it.1 == Role::Active).map(|it| it.0).collect()
    }

    proptest! {
        #[test]
        fn assignments_are_complete_balanced_and_sticky(
            work in prop::collection::vec((0..12_u32, 0..3_u32), 0..4),
            processes in prop::collection::vec(0..PROCESSES.len(), 2..8),
        ) {
            let work = work.into_iter();
            let work: Vec<_> = work.map(|(tasks, standby_replicas)| Work { tasks, standby_replicas }).collect();
            // The last member joins.
            let before = assign(&work, &members(&processes[..processes.len() - 1], &[]));
            let all = members(&processes, &before);
            let after = assign(&work, &all);
            prop_assert_eq!(after.iter().map(Tasks::len).sum::<usize>(), assigned_count(&work, &all));
            let mut owned: Vec<_> = after.iter().flat_map(active).collect();
            owned.sort_unstable();
            prop_assert_eq!(&owned, &all_tasks(&work));
            let mut seen = BTreeSet::new();
            for (tasks, process) in after.iter().zip(&processes) {
                prop_assert!(tasks.iter().all(|(task, _)| seen.insert((process, *task))));
                prop_assert!((active(tasks).len() * processes.len()).abs_diff(owned.len()) < processes.len());
            }
            for (before, after) in before.iter().zip(&after) {
                prop_assert!(active(after).is_subset(&active(before)), "a task moved between old members");
            }
            prop_assert_eq!(assign(&work, &members(&processes, &after)), after);
        }
    }

    #[test]
    fn standbys_take_over_the_tasks_of_a_member_that_left() {
        let work = [Work { tasks: 3, standby_replicas: 1 }];
        let before = assign(&work, &members(&[0, 1, 2], &[]));
        let after = assign(&work, &members(&[0, 1], &before));
        for (before, after) in before.iter().zip(&after) {
            assert!(active(after).iter().all(|task| before.iter().any(|had| had.0 == *task)));
        }
    }

    #[test]
    fn tasks_return_to_the_processes_with_the_newest_state() {
        let task = |partition| Task { subtopology: 0, partition };
        let offsets = [[(task(0), 5), (task(1), 9)].into(), [(task(0), 7), (task(1), 2)].into()];
        let mut all = members(&[0, 1], &[]);
        (all[0].offsets, all[1].offsets) = (Some(&offsets[0]), Some(&offsets[1]));
        let after = assign(&[Work { tasks: 2, standby_replicas: 0 }], &all);
        assert_eq!([active(&after[0]), active(&after[1])], [[task(1)].into(), [task(0)].into()]);
    }
}
