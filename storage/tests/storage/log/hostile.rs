//! Opening logs with invalid bytes: the fuzz corpus, and random corruption.

#[expect(unreachable_pub, reason = "a library for the fuzz target")]
#[path = "../../../fuzz/entry.rs"]
mod entry;

use std::path::Path;

use proptest::prelude::*;
use tidemark_protocol::batch::{Compression, stamp};

use super::model::{batch, cases};

/// A valid segment.
fn segment() -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut next = 0;
    for (index, codec) in Compression::ALL.into_iter().enumerate() {
        let batch = batch(codec, 1000, &[vec![7; 40 * index], b"second".to_vec()]);
        let start = bytes.len();
        bytes.extend_from_slice(batch.bytes());
        stamp(&mut bytes[start..], next, 1);
        next += 2;
    }
    bytes
}

#[test]
fn the_corpus_of_the_fuzz_target_opens() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/recovery");
    let mut count = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        entry::recovery(&std::fs::read(entry.unwrap().path()).unwrap());
        count += 1;
    }
    assert!(count >= 5, "{count} files: the corpus is there");
}

proptest! {
    #![proptest_config(cases(300))]

    #[test]
    fn a_segment_with_arbitrary_damage_opens(
        setting in 0_u8..4,
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in proptest::option::of(any::<prop::sample::Index>()),
        tail in proptest::collection::vec(any::<u8>(), 0..100),
    ) {
        let mut bytes = segment();
        for (at, value) in damage {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        if let Some(cut) = cut {
            bytes.truncate(cut.index(bytes.len()));
        }
        bytes.extend_from_slice(&tail);
        bytes.insert(0, setting);
        entry::recovery(&bytes);
    }

    #[test]
    fn a_journal_with_arbitrary_entries_is_replayed(
        changes in proptest::collection::vec((0..200_usize, any::<u8>()), 0..4),
    ) {
        let mut mask = vec![0; changes.iter().map(|change| change.0 + 1).max().unwrap_or(0)];
        for (at, byte) in changes {
            mask[at] = byte;
        }
        entry::journal(&mask);
    }

    #[test]
    fn arbitrary_bytes_open(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        entry::recovery(&bytes);
    }
}
