//! Loading rejects logs that no coordinator could have written, and does not panic.

use proptest::prelude::*;
use tidemark_coordinator::{
    GroupConfig, GroupLoader, LoadError, Record, Topics, TransactionLoader,
    groups::{GroupRequest, Heartbeat, Subscription},
};

use super::world::{World, topic};

/// A log with records of every kind for members.
fn log() -> Vec<(u64, Record)> {
    let topics: Topics = [topic(1, "a", 4)].into_iter().collect();
    let mut world = World::new(GroupConfig::default(), topics);
    for member in ["m1", "m2"] {
        let heartbeat = Heartbeat {
            group: "g".to_owned(),
            member: member.to_owned(),
            subscription: Some(Subscription { topics: ["a".to_owned()].into(), regex: None }),
            rebalance_timeout_ms: Some(1_000),
            ..Heartbeat::default()
        };
        world.call(GroupRequest::Heartbeat(heartbeat)).unwrap();
    }
    world.log
}

fn load(log: &[(u64, Record)]) -> Result<(), LoadError> {
    let mut loader = GroupLoader::new();
    for (offset, record) in log {
        loader.replay(*offset, record)?;
    }
    loader.state().map(drop)
}

#[test]
fn an_incomplete_log_is_refused() {
    let whole = log();
    assert_eq!(load(&whole), Ok(()));
    // Needed are the member itself, its target, its current assignment and the group's epochs.
    for (missing, (_, record)) in whole.iter().enumerate() {
        let rest: Vec<_> =
            whole.iter().filter(|(_, other)| other.key != record.key).cloned().collect();
        let loaded = load(&rest);
        let is_topics = String::from_utf8_lossy(&record.key).contains("Topics");
        assert_eq!(loaded.is_ok(), is_topics, "without record {missing}: {loaded:?}");
    }
    // The log twice.
    let mut twice = whole.clone();
    twice.extend(whole);
    assert!(matches!(load(&twice), Err(LoadError::Order { .. })));
}

#[test]
fn records_of_a_later_build_are_refused() {
    let (_, mut record) = log().remove(0);
    record.key[0] = 2;
    let refused = GroupLoader::new().replay(0, &record).unwrap_err();
    assert!(refused.to_string().contains("version 2"), "{refused}");
}

proptest! {
    #[test]
    fn random_bytes_are_refused(
        key in prop::collection::vec(any::<u8>(), 0..100),
        value in prop::option::of(prop::collection::vec(any::<u8>(), 0..100)),
    ) {
        let record = Record { key, value };
        prop_assert!(GroupLoader::new().replay(0, &record).is_err());
        prop_assert!(TransactionLoader::new().replay(0, &record).is_err());
    }

    #[test]
    fn a_log_with_a_flipped_bit_loads_or_is_refused(
        which in any::<prop::sample::Index>(),
        place in any::<prop::sample::Index>(),
        bit in 0..8_u32,
    ) {
        let mut log = log();
        let which = which.index(log.len());
        let (_, record) = &mut log[which];
        let bytes = record.value.as_mut().unwrap_or(&mut record.key);
        let place = place.index(bytes.len());
        bytes[place] ^= 1 << bit;
        drop(load(&log));
    }
}
