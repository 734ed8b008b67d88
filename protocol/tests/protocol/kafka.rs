//! Runs the seeds of the `kafka` fuzz target, both unchanged and mutated.

#[expect(unreachable_pub, reason = "shared with the fuzz target")]
#[path = "../../fuzz/kafka.rs"]
mod entry;

use std::{fs, path::Path};

use proptest::prelude::*;

fn corpus() -> Vec<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/kafka");
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(!paths.is_empty(), "the corpus is empty");
    paths.sort();
    paths.into_iter().map(|path| fs::read(path).unwrap()).collect()
}

proptest! {
    #[test]
    fn damaged_requests_and_message_sets_pass(
        choice: prop::sample::Index,
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        cut: prop::sample::Index,
        cuts: bool,
    ) {
        let mut seed = choice.get(&corpus()).clone();
        for (at, byte) in &changes {
            let at = at.index(seed.len());
            seed[at] = *byte;
        }
        if cuts {
            seed.truncate(cut.index(seed.len()));
        }
        entry::kafka(&seed);
    }
}
