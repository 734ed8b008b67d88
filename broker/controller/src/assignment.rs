//! Assigns the replicas of new partitions to brokers: spread over racks first, then over brokers,
//! with leaders spread evenly. It counts only the replicas that it assigns itself, and starts at a
//! random broker.

use std::collections::BTreeMap;

use tidemark_protocol::{BrokerId, ErrorCode, Failure, PartitionIndex};

use crate::{
    image::{Broker, Image},
    leader_racks::LeaderRacks,
};

/// A broker that may get replicas. Brokers without a rack count as one rack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) broker: BrokerId,
    pub(crate) rack: Option<String>,
    /// Whether it can be in sync now.
    is_eligible: bool,
}

impl Candidate {
    fn of(broker: &Broker) -> Self {
        let (id, rack) = (broker.id, broker.rack.clone());
        Self { broker: id, rack, is_eligible: broker.is_eligible() }
    }
}

/// Brokers that may get replicas now.
pub(crate) fn assignable_candidates(image: &Image) -> Vec<Candidate> {
    image.assignable_brokers().map(Candidate::of).collect()
}

/// Brokers for partitions with `replicas` replicas each. If too few brokers are alive, those that
/// are not count, too: they catch up when they are back, whereas a topic that is created with fewer
/// replicas keeps the lower number.
pub(crate) fn candidates_for(image: &Image, replicas: usize) -> Result<Vec<Candidate>, Failure> {
    let refuse = |message| Err(Failure::new(ErrorCode::InvalidPartitions, message));
    let mut candidates = assignable_candidates(image);
    if candidates.is_empty() {
        let message = "no broker can take new replicas: every broker is stopped, read-only or draining; \
             start one, or undrain one";
        // Clients wait for a broker that is only now starting, as after the start of a cluster.
        let may_start = |broker: &Broker| !broker.is_readable() && !broker.draining;
        let is_passing = image.brokers().next().is_none() || image.brokers().any(may_start);
        let code = if is_passing { ErrorCode::NotReady } else { ErrorCode::InvalidPartitions };
        return Err(Failure::new(code, message));
    }
    if candidates.len() < replicas {
        candidates = image.brokers().filter(|broker| !broker.draining).map(Candidate::of).collect();
    }
    if candidates.len() < replicas {
        let brokers = match candidates.len() {
            1 => "there is 1".to_owned(),
            count => format!("there are {count}"),
        };
        return refuse(format!(
            "{replicas} replicas need {replicas} brokers that are not draining, and {brokers}; \
             lower the replication factor, or add brokers"
        ));
    }
    Ok(candidates)
}

/// Replicas for `partitions`, each on `replication_factor` distinct brokers, leader first.
///
/// Leaders take turns from broker to broker and from rack to rack, beginning at `seed`. A follower
/// goes to the rack with the fewest replicas of the partition, and there to the broker with the
/// fewest replicas. Ties go to the broker next after the leader, one further in each round, so that
/// all other brokers share the load of one that fails. Brokers that are not eligible get followers
/// only if no other broker is left, but lead as many partitions as the others: leaders are even
/// once all brokers are back.
///
/// With `leader_racks`, only the brokers of the best rack take turns, and followers go to the other
/// listed racks first.
///
/// # Panics
/// If `replication_factor` is 0 or exceeds the number of candidates; callers check that.
pub(crate) fn assign(
    candidates: &[Candidate],
    partitions: std::ops::Range<PartitionIndex>,
    replication_factor: usize,
    seed: u64,
    leader_racks: LeaderRacks<'_>,
) -> Vec<Vec<BrokerId>> {
    let count = candidates.len();
    assert!((1..=count).contains(&replication_factor), "{replication_factor} of {count} brokers");
    let (order, racks) = interleave_racks(candidates);
    let start = usize::try_from(seed % count as u64).expect("less than a usize");
    let ranks: Vec<_> = order.iter().map(|it| leader_racks.rank(it.rack.as_deref())).collect();
    let best = ranks.iter().min();
    let leaders: Vec<_> = (0..count).filter(|index| ranks.get(*index) == best).collect();
    let mut loads = vec![0_u32; count];
    let mut assigned = Vec::with_capacity(partitions.len());
    for partition in partitions {
        let turn = start + partition as usize;
        let (leader, round) = (leaders[turn % leaders.len()], turn / leaders.len());
        let mut chosen = vec![leader];
        while chosen.len() < replication_factor {
            let distance =
                |index: usize| (index + count - leader - 1 + count - round % count) % count;
            let in_rack =
                |index: usize| chosen.iter().filter(|one| racks[**one] == racks[index]).count();
            let next = (0..count).filter(|index| !chosen.contains(index)).min_by_key(|index| {
                let rank = (in_rack(*index) == 0).then_some(ranks[*index]);
                (!order[*index].is_eligible, in_rack(*index), rank, loads[*index], distance(*index))
            });
            chosen.push(next.expect("fewer brokers are chosen than there are"));
        }
        for index in &chosen {
            loads[*index] += 1;
        }
        assigned.push(chosen.into_iter().map(|index| order[index].broker).collect());
    }
    assigned
}

/// The brokers in an order that alternates between racks, and the number of each one's rack.
fn interleave_racks(candidates: &[Candidate]) -> (Vec<&Candidate>, Vec<usize>) {
    let mut by_rack: BTreeMap<&Option<String>, Vec<&Candidate>> = BTreeMap::new();
    for candidate in candidates {
        by_rack.entry(&candidate.rack).or_default().push(candidate);
    }
    let (mut order, mut racks) = (Vec::new(), Vec::new());
    for turn in 0..candidates.len() {
        for (rack, candidates) in by_rack.values().enumerate() {
            if let Some(candidate) = candidates.get(turn) {
                order.push(*candidate);
                racks.push(rack);
            }
        }
    }
    (order, racks)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn candidates(racks: &[(BrokerId, Option<&str>)]) -> Vec<Candidate> {
        let index = |(broker, rack): &(BrokerId, Option<&str>)| Candidate {
            broker: *broker,
            rack: rack.map(str::to_owned),
            is_eligible: true,
        };
        racks.iter().map(index).collect()
    }

    fn spread(
        candidates: &[Candidate],
        partitions: std::ops::Range<PartitionIndex>,
        replication_factor: usize,
        seed: u64,
    ) -> Vec<Vec<BrokerId>> {
        assign(candidates, partitions, replication_factor, seed, LeaderRacks::default())
    }

    fn brokers(ids: &[BrokerId]) -> Vec<Candidate> {
        candidates(&ids.iter().map(|id| (*id, None)).collect::<Vec<_>>())
    }

    fn counts(ids: impl Iterator<Item = BrokerId>) -> BTreeMap<BrokerId, u32> {
        let mut counts = BTreeMap::new();
        for id in ids {
            *counts.entry(id).or_insert(0) += 1;
        }
        counts
    }

    #[test]
    fn replicas_are_distinct_and_even_and_so_are_leaders() {
        let brokers = brokers(&[1, 2, 3, 5, 8]);
        for (replication_factor, seed) in [(1, 0), (3, 7), (5, u64::MAX)] {
            let assigned = spread(&brokers, 0..50, replication_factor, seed);
            for replicas in &assigned {
                assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), replication_factor);
            }
            let led = counts(assigned.iter().map(|replicas| replicas[0]));
            assert!(
                led.len() == brokers.len() && led.values().all(|count| *count == 10),
                "{led:?}"
            );
            let held = counts(assigned.iter().flatten().copied());
            let share = 10 * u32::try_from(replication_factor).unwrap();
            assert!(held.values().all(|count| count.abs_diff(share) <= 1), "{held:?}");
        }
    }

    #[test]
    fn the_followers_of_one_leader_are_spread_over_all_others() {
        let followers: BTreeSet<BrokerId> = spread(&brokers(&[1, 2, 3, 4]), 0..16, 2, 0)
            .into_iter()
            .filter(|replicas| replicas[0] == 1)
            .map(|replicas| replicas[1])
            .collect();
        assert_eq!(followers, BTreeSet::from([2, 3, 4]));
    }

    #[test]
    fn a_partition_is_in_as_many_racks_as_there_are() {
        let candidates = candidates(&[
            (1, Some("a")),
            (2, Some("a")),
            (3, Some("a")),
            (4, Some("b")),
            (5, Some("b")),
            (6, Some("c")),
        ]);
        let rack =
            |id: BrokerId| candidates.iter().find(|index| index.broker == id).unwrap().rack.clone();
        for replication_factor in 2..=6 {
            let assigned = spread(&candidates, 0..60, replication_factor, 4);
            for replicas in &assigned {
                let racks: BTreeSet<_> = replicas.iter().map(|id| rack(*id)).collect();
                assert_eq!(racks.len(), replication_factor.min(3), "{replicas:?}");
            }
            let led = counts(assigned.iter().map(|replicas| replicas[0]));
            assert!(led.len() == 6 && led.values().all(|count| *count == 10), "{led:?}");
        }
        for replicas in spread(&candidates, 0..60, 4, 0) {
            let in_c = replicas.iter().filter(|id| **id == 6).count();
            let in_b = replicas.iter().filter(|id| [4, 5].contains(id)).count();
            assert!(in_c == 1 && (1..=2).contains(&in_b), "no rack has two more than another");
        }
    }

    #[test]
    fn who_is_away_is_given_what_nobody_else_can_take_and_leads_in_its_turn() {
        let mut brokers = brokers(&[1, 2, 3, 4]);
        for away in [0, 2] {
            brokers[away].is_eligible = false;
        }
        let assigned = spread(&brokers, 0..40, 3, 0);
        for replicas in &assigned {
            assert!(replicas.contains(&2) && replicas.contains(&4), "{replicas:?}");
        }
        let led = counts(assigned.iter().map(|replicas| replicas[0]));
        assert!(led.len() == 4 && led.values().all(|count| *count == 10), "{led:?}");
    }

    #[test]
    fn one_broker_holds_everything() {
        assert_eq!(spread(&brokers(&[7]), 3..5, 1, 99), vec![vec![7], vec![7]]);
    }
}
