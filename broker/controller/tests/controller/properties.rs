//! Property tests: random commands, checked against the image's invariants and against restoring it
//! from the log or a snapshot.

mod ghost;
mod invariants;
mod ops;

use proptest::prelude::*;
use tidemark_controller::{
    Answer, Command, FeatureLevel, Image, LogEntry, Record, Submission, election::ElectCompared,
};
use tidemark_protocol::messagepack;

use self::{ghost::Ghost, invariants::check, ops::Player};
use crate::decisions::cluster::verify_moves;

fn encode(records: Vec<Record>) -> Vec<u8> {
    LogEntry::new(FeatureLevel::MINIMUM, records).encode()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn an_image_can_be_restored_from_its_log(ops in prop::collection::vec(ops::op(), 1..120)) {
        let mut image = Image::default().raised_to_minimum();
        let mut player = Player::default();
        let mut ghost = Ghost::default();
        let mut log: Vec<Vec<u8>> = Vec::new();
        for op in ops::beginning().iter().chain(&ops) {
            let before = image.clone();
            let Some(command) = player.command(&image, op) else { continue };
            let submission = Submission::Command(command.clone());
            prop_assert_eq!(Submission::decode(&submission.encode()).unwrap(), submission);
            let Ok((records, answer)) = image.decide(&command) else { continue };
            prop_assert_eq!(Answer::decode(&answer.encode()).unwrap(), answer.clone());
            if records.is_empty() {
                continue;
            }
            image.apply(image.metadata_index(), &records).unwrap();
            log.push(encode(records.clone()));
            invariants::check_step(&before, &image);
            check(&image);
            ghost.follow(&before, &command, &answer, &image);
            for id in before.lowerable_by(&command) {
                let records = image.lower_minimum(id);
                change_minimum(&mut image, records, &mut ghost, &mut log);
            }
            // The controller looks only from time to time.
            if image.metadata_index().is_multiple_of(2) {
                for topic in image.clone().topics() {
                    let records = image.raise_minimum(topic);
                    change_minimum(&mut image, records, &mut ghost, &mut log);
                }
                invariants::check_raised(&image);
            }
            invariants::check_lowered(&image);
            let verified = verify_moves(&image);
            if !verified.is_empty() {
                let before = image.clone();
                image.apply(image.metadata_index(), &verified).unwrap();
                log.push(encode(verified));
                invariants::check_step(&before, &image);
                check(&image);
            }
            let compared = ElectCompared::new(ghost.compare_logs(&image));
            let (before, records) = (image.clone(), image.decide_compared(&compared).unwrap());
            if !records.is_empty() {
                image.apply(image.metadata_index(), &records).unwrap();
                log.push(encode(records.clone()));
                invariants::check_step(&before, &image);
                check(&image);
                ghost.follow_elections(&compared.elections, &image);
            }
        }
        prop_assert_eq!(image.metadata_index(), log.len() as u64);
        check_replay(&image, &log);
    }

    #[test]
    fn random_bytes_are_refused_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        prop_assert!(Image::from_snapshot(&bytes).is_err());
        drop((Submission::decode(&bytes), Answer::decode(&bytes)));
        if let Ok(LogEntry { records, .. }) = LogEntry::decode(&bytes) {
            drop(Image::default().raised_to_minimum().apply(0, &records));
        }
    }

    #[test]
    fn a_snapshot_with_any_bit_flipped_is_refused(place in any::<prop::sample::Index>(), bit in 0..8_u32) {
        let mut bytes = Image::default().raised_to_minimum().to_snapshot();
        let place = place.index(bytes.len());
        bytes[place] ^= 1 << bit;
        prop_assert!(Image::from_snapshot(&bytes).is_err());
    }
}

/// Applies the records with which the controller adjusts a minimum ISR, if there are any.
fn change_minimum(
    image: &mut Image,
    records: Vec<Record>,
    ghost: &mut Ghost,
    log: &mut Vec<Vec<u8>>,
) {
    if records.is_empty() {
        return;
    }
    let before = image.clone();
    image.apply(image.metadata_index(), &records).unwrap();
    log.push(encode(records));
    invariants::check_step(&before, image);
    invariants::check_adjustment(&before, image);
    check(image);
    // To the replicas it is like any command that is not about them.
    let command = Command::SetReplicationThrottle { bytes_per_second: None };
    ghost.follow(&before, &command, &Answer::Reassigned(Vec::new()), image);
}

/// Restores the image from the whole log, and from a snapshot in the middle of it.
fn check_replay(image: &Image, log: &[Vec<u8>]) {
    let replay = |image: &mut Image, entries: &[Vec<u8>]| {
        for bytes in entries {
            image.apply(image.metadata_index(), &LogEntry::decode(bytes).unwrap().records).unwrap();
        }
    };
    let mut replayed = Image::default().raised_to_minimum();
    replay(&mut replayed, &log[..log.len() / 2]);
    let mut resumed = Image::from_snapshot(&replayed.to_snapshot()).unwrap();
    assert_eq!(resumed, replayed);
    for image in [&mut replayed, &mut resumed] {
        replay(image, &log[log.len() / 2..]);
    }
    assert_eq!(&replayed, image);
    assert_eq!(&resumed, image);
    assert_eq!(&Image::from_snapshot(&image.to_snapshot()).unwrap(), image);
}

#[test]
fn lists_are_limited_before_they_are_decoded() {
    let record = Record::BrokerUnregistered { broker_id: 1 };
    let mut bytes = encode(vec![record; 400_001]);
    assert!(LogEntry::decode(&bytes).is_err());
    bytes[0] = 9;
    assert!(LogEntry::decode(&bytes).unwrap_err().to_string().contains("feature level 9"));
    let mut answer = Vec::new();
    messagepack::encode(&Answer::Reassigned(vec![Ok(()); 10_001]), &mut answer).unwrap();
    assert!(Answer::decode(&answer).is_err());
}
