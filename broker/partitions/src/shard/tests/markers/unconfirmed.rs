//! A transaction that may have lost its abort marker.

use std::path::Path;

use proptest::prelude::*;
use tidemark_coordinator::producer_state::MarkerOrigin;
use tidemark_protocol::{BrokerId, ErrorCode, LeaderEpoch};
use tidemark_storage::Disk as _;

use super::{
    super::pair::{ID, LOG_DIR, Pair},
    COORDINATOR_EPOCH, marker, part,
};
use crate::{loss_reports::Loss, shard::Command};

/// Time in which a refused follower asks again.
const PAUSE_MS: u64 = 1_000;

/// Both logs end in a transaction of epoch 0. Only node 1 is in sync.
fn with_open_transaction() -> Pair {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    pair
}

/// Node 1 leads again with an incomplete log, and node 2 has not heard of that.
fn with_unconfirmed_transaction() -> Pair {
    let mut pair = with_open_transaction();
    pair.restart_incomplete(1);
    pair.lead(1, 2, &[1]);
    pair
}

impl Pair {
    fn restart_incomplete(&mut self, node: BrokerId) {
        self[node].disk.write_file(&Path::new(LOG_DIR).join("incomplete"), &[]).unwrap();
        self[node].disk.sync_dir(Path::new(LOG_DIR)).unwrap();
        self.drop_effects();
        self.lose_power(node);
    }

    /// Sends a marker, and returns its error if it is refused at once.
    fn try_marker(
        &mut self,
        node: BrokerId,
        epoch: i16,
        commit: bool,
        origin: MarkerOrigin,
    ) -> Option<ErrorCode> {
        let (Command::WriteMarker(mut write), mut outcome) =
            marker(epoch, commit, COORDINATOR_EPOCH)
        else {
            unreachable!("it is a marker")
        };
        write.origin = origin;
        self[node].tell(Command::WriteMarker(write));
        self[node].work();
        outcome.try_recv().ok()?.err().map(|failure| failure.code)
    }

    /// The commit of a producer that has many transactions in one epoch.
    fn try_commit(&mut self, node: BrokerId) -> Option<ErrorCode> {
        self.try_marker(node, 0, true, MarkerOrigin::InSameEpoch)
    }

    fn refresh(&mut self, node: BrokerId) {
        self[node].ask(|reply| Command::RefreshUnconfirmed { partition: ID, reply });
    }

    fn catch_up(&mut self) {
        for _ in 0..3 {
            self.wait_ms(PAUSE_MS);
            self.pump();
        }
    }

    fn unconfirmed_ends(&self) -> [u64; 2] {
        [1, 2].map(|node| self[node].view.unconfirmed.end())
    }
}

#[test]
fn it_is_not_continued_until_it_is_aborted() {
    let mut pair = with_unconfirmed_transaction();
    assert_eq!(pair.send(part(0, 0)).try_recv().unwrap().unwrap().base_offset, 0, "a retry");
    let refused = pair.send(part(0, 1)).try_recv().unwrap().unwrap_err();
    assert_eq!(refused.code, ErrorCode::InvalidTransactionState);

    pair.end(1, 1, false, COORDINATOR_EPOCH).unwrap();
    assert_eq!(pair.aborted(1), [(0, 1)]);
    let asked = pair.unverified(part(1, 0));
    pair.verified(asked).unwrap();
    assert_eq!(pair.send(part(1, 1)).try_recv().unwrap().unwrap().base_offset, 3);
}

#[test]
fn a_later_transaction_joins_before_it_is_refused_so_that_its_abort_ends_the_unconfirmed_one() {
    let mut pair = with_unconfirmed_transaction();
    let asked = pair.unverified(part(1, 0));
    assert_eq!(pair.verified(asked).unwrap_err().code, ErrorCode::InvalidTransactionState);
}

#[test]
fn it_commits_only_by_its_own_marker_or_once_it_is_released() {
    use MarkerOrigin::{Coordinator, InSameEpoch};
    let mut pair = with_unconfirmed_transaction();
    for (epoch, origin) in [(0, InSameEpoch), (1, InSameEpoch), (2, Coordinator)] {
        assert_eq!(pair.try_marker(1, epoch, true, origin), Some(ErrorCode::NotReady));
    }
    pair.catch_up();
    pair[1].disk.unlink(&Path::new("/data").join(Loss::Markers.file_of(ID))).unwrap();
    pair.refresh(1);
    assert_eq!(pair.try_commit(1), None);
    pair.catch_up();
    assert_eq!((pair.stable(1), pair.unconfirmed_ends()), (2, [0, 0]));

    assert_eq!(with_unconfirmed_transaction().try_marker(1, 1, true, Coordinator), None);
}

#[test]
fn a_release_reaches_an_idle_follower() {
    let mut pair = with_unconfirmed_transaction();
    pair.catch_up();
    assert_eq!(pair.unconfirmed_ends(), [1, 1]);
    pair[1].disk.unlink(&Path::new("/data").join(Loss::Markers.file_of(ID))).unwrap();
    pair.refresh(1);
    pair.catch_up();
    assert_eq!(pair.unconfirmed_ends(), [0, 0]);
}

#[test]
fn a_transaction_that_begins_after_the_loss_is_not_in_doubt_under_the_next_leader() {
    let mut pair = with_unconfirmed_transaction();
    pair.catch_up();
    pair.end(1, 1, false, COORDINATOR_EPOCH).unwrap();
    let asked = pair.unverified(part(1, 0));
    pair.verified(asked).unwrap();
    pair.lose_power(2);
    assert_eq!(pair.unconfirmed_ends(), [1, 1]);
    pair.lead(2, 3, &[2]);
    assert_eq!(pair.try_marker(2, 1, true, MarkerOrigin::InSameEpoch), None);
}

#[test]
fn an_incomplete_follower_is_confirmed_before_it_may_join() {
    let mut pair = with_open_transaction();
    pair.restart_incomplete(2);
    pair.lead(1, 1, &[1]);
    while !pair[1].view.followers()[0].is_proposed {
        pair.wait_ms(PAUSE_MS);
        pair.deliver_from(1);
        pair.deliver_from(2);
        assert!(pair.now_ms() < 10 * PAUSE_MS);
    }
    assert_eq!(pair.unconfirmed_ends(), [0, 0]);
}

#[test]
fn the_winner_of_an_unclean_election_doubts_its_open_transactions() {
    for (loss_epoch, refusal) in [(2, Some(ErrorCode::NotReady)), (1, None)] {
        let mut pair = with_open_transaction();
        pair[2].view.candidacy.set_loss_epoch(Some(loss_epoch));
        // It has missed the assignment of the election.
        pair.lead(2, 3, &[2]);
        assert_eq!(pair.try_commit(2), refusal);
    }
}

/// What can happen while a transaction is unconfirmed.
#[derive(Clone, Copy, Debug)]
enum Happening {
    Deliver(BrokerId),
    LoseMessages,
    Wait,
    Abort,
    Refresh,
    Join,
    FailOver,
    LosePower(BrokerId),
}

fn happening() -> impl Strategy<Value = Happening> {
    prop_oneof![
        8 => (1..=2_u32).prop_map(Happening::Deliver),
        1 => Just(Happening::LoseMessages),
        3 => Just(Happening::Wait),
        1 => Just(Happening::Abort),
        2 => Just(Happening::Refresh),
        2 => Just(Happening::Join),
        2 => Just(Happening::FailOver),
        1 => (1..=2_u32).prop_map(Happening::LosePower),
    ]
}

/// A pair and its controller, which holds only clean elections.
struct Cluster {
    pair: Pair,
    leader: BrokerId,
    epoch: LeaderEpoch,
}

impl Cluster {
    fn apply(&mut self, happening: Happening) {
        let Self { pair, leader, epoch } = self;
        let follower = pair[*leader].view.followers()[0];
        let is_electable = follower.is_proposed || follower.is_in_sync;
        match happening {
            Happening::Deliver(node) => pair.deliver_from(node),
            Happening::LoseMessages => pair.drop_effects(),
            Happening::Wait => pair.wait_ms(PAUSE_MS),
            Happening::Abort => drop(pair.try_marker(*leader, 0, false, MarkerOrigin::InSameEpoch)),
            Happening::Refresh => pair.refresh(*leader),
            Happening::Join if is_electable => pair.lead(*leader, *epoch, &[1, 2]),
            Happening::FailOver if is_electable => {
                (*leader, *epoch) = (follower.id, *epoch + 1);
                pair.lead(*leader, *epoch, &[*leader]);
            }
            Happening::Join | Happening::FailOver => {}
            Happening::LosePower(node) => {
                pair.lose_power(node);
                *epoch += 1;
                pair.lead(*leader, *epoch, &[*leader]);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn no_leader_commits_it_and_an_abort_ends_the_doubt_everywhere(
        min_insync_replicas in 1..=2_u16,
        happenings in prop::collection::vec(happening(), 0..60),
    ) {
        let mut cluster = Cluster { pair: with_unconfirmed_transaction(), leader: 1, epoch: 2 };
        cluster.pair.config.min_insync_replicas = min_insync_replicas;
        cluster.pair.lead(1, 2, &[1]);
        for happening in happenings {
            cluster.apply(happening);
        }
        let Cluster { mut pair, leader, epoch } = cluster;
        pair.lead(leader, epoch + 1, &[leader]);
        pair.catch_up();
        prop_assert!(pair[leader].view.followers()[0].is_proposed, "the doubt keeps no replica out");
        pair.lead(leader, epoch + 1, &[1, 2]);
        pair.try_commit(leader);
        pair.try_marker(leader, 0, false, MarkerOrigin::InSameEpoch);
        pair.catch_up();
        prop_assert_eq!(pair.aborted(leader), [(0, 1)]);

        pair.refresh(leader);
        pair.lead(leader, epoch + 2, &[1, 2]);
        pair.catch_up();
        prop_assert_eq!(pair.unconfirmed_ends(), [0, 0]);
    }
}
