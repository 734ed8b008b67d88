//! Negative committed offsets, which only Kafka's protocol has.
//!
//! They are no positions in a log: each client library gives them a meaning of its own. They are
//! stored in the upper half of [`Offset`], counting down from [`NO_OFFSET`].

use tidemark_protocol::Offset;

use super::NO_OFFSET;

/// The stored form of an offset. `i64::MIN` is stored as `i64::MIN + 1`.
pub const fn encode(offset: i64) -> Offset {
    if offset >= 0 {
        offset.cast_unsigned()
    } else {
        NO_OFFSET - offset.saturating_neg().cast_unsigned()
    }
}

/// The offset that [`encode`] was given.
pub fn decode(stored: Offset) -> i64 {
    match position(stored) {
        Some(position) => i64::try_from(position).unwrap_or(i64::MAX),
        None => -(NO_OFFSET - stored).cast_signed(),
    }
}

/// The next record to read. `None` for a negative offset.
pub fn position(stored: Offset) -> Option<Offset> {
    (!(encode(i64::MIN)..=encode(-1)).contains(&stored)).then_some(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_of_either_sign_are_read_back() {
        for offset in [i64::MIN + 1, -1001, -2, -1, 0, 1, i64::MAX] {
            let stored = encode(offset);
            assert_eq!((decode(stored), position(stored)), (offset, offset.try_into().ok()));
        }
        assert_eq!(decode(encode(i64::MIN)), i64::MIN + 1);
    }

    /// `__groups` has these values.
    #[test]
    fn the_stored_form_never_changes() {
        assert_eq!([encode(-1), encode(-2)], [0xffff_ffff_ffff_fffe, 0xffff_ffff_ffff_fffd]);
    }
}
