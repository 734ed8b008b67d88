//! Whether a planned promotion may take a partition.
//!
//! Invariant: it may only if the copy follows the source, has decided every record that the source has,
//! has deleted what the source has deleted, and the source got nothing between two readings.

use tidemark_protocol::{Offset, messages::CopyProgress};

/// An aborted transaction loses the output of a Flink checkpoint, so waiting for its timeout is no cure.
const OPEN_TRANSACTION: &str = "a transaction is open at the source; let its producer finish it \
                                (a Flink job: restore it there, then run `flink stop`)";

/// An offset, or why the source has not told it.
pub type Reading = Result<Offset, String>;

#[derive(Clone, Copy, Debug)]
pub struct SourceLog<'a> {
    pub start: &'a Reading,
    pub end: &'a Reading,
    /// The end in the second reading.
    pub later_end: &'a Reading,
    /// Whether the source's platform writes it all the time.
    pub is_of_platform: bool,
}

/// Why the partition cannot be promoted yet. `copy` is `None` if its leader has not responded.
pub fn obstacle<'a>(source: SourceLog<'a>, copy: Option<&CopyProgress>) -> Option<&'a str> {
    let copy = copy.filter(|it| it.is_following);
    Some(match (source.end, copy) {
        (Err(why), _) => why,
        (end, _) if end != source.later_end && source.is_of_platform => {
            "the source writes it by itself; promote it first, with --force --topics"
        }
        (end, _) if end != source.later_end => "the source still gets records; stop its producers",
        (Ok(end), Some(copy)) if copy.last_stable_offset == *end => match source.start {
            Err(why) => why,
            Ok(start) if copy.log_start.is_some_and(|ours| ours < *start) => {
                "the copy still has records that the source has deleted"
            }
            Ok(_) if copy.is_suspect => "its keys are being compared after an interruption",
            Ok(_) => return None,
        },
        (Ok(end), Some(copy)) if copy.high_watermark == *end => OPEN_TRANSACTION,
        _ => "the copy has not caught up",
    })
}
