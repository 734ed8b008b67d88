//! The progress of compaction across restarts.

use std::path::Path;

use tidemark_storage::testing::SimDisk;

use super::{
    compaction::{History, compact, config, fill},
    model::Place,
};

/// Progress that is wrongly kept would let a tombstone go while an older value of its key stays.
#[test]
fn progress_survives_a_restart_only_if_the_checkpoint_describes_the_segments() {
    for later in ["nothing", "another pass", "a truncation"] {
        let place = Place::prepare(SimDisk::new(1), Path::new("/"));
        let (mut log, mut history, mut now_ms) =
            (place.create(&config()), History::default(), 1000);
        fill(&mut log, &mut history, &mut now_ms);
        compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
        let (cleaned_end, checkpoint) = (log.cleaned_end(), log.checkpoint());
        assert!(cleaned_end > 0);
        match later {
            "another pass" => {
                fill(&mut log, &mut history, &mut now_ms);
                compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
            }
            "a truncation" => log.truncate(cleaned_end - 1).unwrap(),
            _ => {}
        }
        drop(log);
        let (mut log, _) = place.open(&config(), Some(checkpoint)).unwrap();
        assert_eq!(
            log.cleaned_end(),
            if later == "nothing" { cleaned_end } else { 0 },
            "after {later}"
        );
        if later == "nothing" {
            assert!(compact(&mut log, now_ms, 1000).unwrap().is_none());
            history.check(&log);
        }
    }
}
