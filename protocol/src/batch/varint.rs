//! Kafka's varints: zigzag encoding, then groups of seven bits, least significant first.
//!
//! Decoding rejects only encodings that exceed the type's maximum length. Like Kafka, it accepts
//! zero padding.
#![expect(clippy::inline_always, reason = "as calls, reading takes twice as long")]

/// Longest encoding of an `i64`, in bytes.
pub(super) const VARLONG_BYTES_MAX: usize = 10;

/// How many bytes `value` takes.
pub(super) const fn encoded_bytes(value: i64) -> usize {
    // Each byte holds seven bits; zero takes one byte as well.
    let bits = 64 - (zigzag(value) | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

/// Writes `value` at `at`; answers where it ends.
#[inline]
pub(super) fn write(out: &mut [u8], mut at: usize, value: i64) -> usize {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out[at] = rest.to_le_bytes()[0] | 0x80;
        rest >>= 7;
        at += 1;
    }
    out[at] = rest.to_le_bytes()[0];
    at + 1
}

/// Takes a value that must fit an `i32` from the front. `None`: malformed or cut off.
#[inline(always)]
pub(super) fn read_i32(bytes: &mut &[u8]) -> Option<i32> {
    i32::try_from(read(bytes, 5)?).ok()
}

/// Takes a value of any size from the front. `None`: malformed or cut off.
#[inline(always)]
pub(super) fn read_long(bytes: &mut &[u8]) -> Option<i64> {
    read(bytes, VARLONG_BYTES_MAX)
}

/// Nearly all values in a record have one or two bytes.
#[inline(always)]
fn read(bytes: &mut &[u8], bytes_max: usize) -> Option<i64> {
    let raw;
    (raw, *bytes) = match **bytes {
        [low @ ..0x80, ref rest @ ..] => (u64::from(low), rest),
        [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
        _ => read_groups(bytes, bytes_max)?,
    };
    Some((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
}

/// The bits of a value, and the bytes behind it.
#[cold]
fn read_groups(bytes: &[u8], bytes_max: usize) -> Option<(u64, &[u8])> {
    let mut raw = 0_u64;
    for index in 0..bytes_max {
        let byte = *bytes.get(index)?;
        let bits = u64::from(byte & 0x7f);
        if index == VARLONG_BYTES_MAX - 1 && bits > 1 {
            return None;
        }
        raw |= bits << (7 * index);
        if byte < 0x80 {
            return Some((raw, &bytes[index + 1..]));
        }
    }
    None
}

const fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn values_at_the_edges_have_the_bytes_of_the_specification() {
        for (value, bytes) in [
            (0, &[0x00][..]),
            (-1, &[0x01]),
            (1, &[0x02]),
            (63, &[0x7e]),
            (-64, &[0x7f]),
            (64, &[0x80, 0x01]),
            (i64::from(i32::MAX), &[0xfe, 0xff, 0xff, 0xff, 0x0f]),
            (i64::MIN, &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]),
        ] {
            let mut out = [0; VARLONG_BYTES_MAX];
            let end = write(&mut out, 0, value);
            assert_eq!(&out[..end], bytes, "{value}");
        }
    }

    #[test]
    fn an_encoding_that_does_not_fit_or_does_not_end_is_refused() {
        assert_eq!(read_i32(&mut &[0x80, 0x80, 0x80, 0x80, 0x10][..]), None, "33 bits");
        assert_eq!(read_i32(&mut &[0xff; 5][..]), None);
        assert_eq!(read_long(&mut &[0xff; 10][..]), None);
        assert_eq!(
            read_long(&mut &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2][..]),
            None
        );
        assert_eq!(read_i32(&mut &[][..]), None);
        assert_eq!(read_i32(&mut &[0x80][..]), None);
    }

    #[test]
    fn the_short_way_reads_what_the_long_one_does() {
        for [low, high] in (0..=u16::MAX).map(u16::to_le_bytes) {
            for bytes in [&[low][..], &[low, high], &[low, high, 1]] {
                let mut rest = bytes;
                let read = read_long(&mut rest).map(|value| (zigzag(value), rest));
                assert_eq!(read, read_groups(bytes, VARLONG_BYTES_MAX), "{bytes:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn every_value_survives_and_takes_as_many_bytes_as_predicted(value: i64) {
            let mut out = [0; VARLONG_BYTES_MAX];
            let end = write(&mut out, 0, value);
            prop_assert_eq!(end, encoded_bytes(value));
            let mut rest = &out[..];
            prop_assert_eq!(read_long(&mut rest), Some(value));
            prop_assert_eq!(rest, &out[end..]);
            prop_assert_eq!(read_i32(&mut &out[..]), i32::try_from(value).ok());
        }
    }
}
