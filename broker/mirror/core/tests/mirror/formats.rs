//! Message formats 0 and 1, as a log of Kafka has them.

use bytes::{BufMut as _, Bytes};
use tidemark_mirror_core::{
    Audit, Halt, PartitionCopy, Standing, compare, convert, has_old_format, kafka::Fetched, parse,
};
use tidemark_protocol::{
    Offset,
    batch::{Batch, Compression, TimestampType},
};

use crate::{batch, wire::entry};

const APPEND_TIME: u8 = 8;

/// Its key is "k".
fn message(magic: u8, attributes: u8, (offset, timestamp): (Offset, i64), value: &[u8]) -> Vec<u8> {
    let mut body = vec![magic, attributes];
    if magic == 1 {
        body.put_i64(timestamp);
    }
    for field in [b"k", value] {
        body.put_u32(field.len().try_into().unwrap());
        body.put_slice(field);
    }
    let mut message = offset.to_be_bytes().to_vec();
    message.put_u32((body.len() + 4).try_into().unwrap());
    message.put_u32(crc32fast::hash(&body));
    [message, body].concat()
}

/// A compressed message. The inner ones have these stored offsets, which are their values too, and
/// timestamps that are 100 higher.
fn wrapper(magic: u8, attributes: u8, offset: Offset, inner: &[u8]) -> Vec<u8> {
    let one = |at: &u8| message(magic, 0, ((*at).into(), i64::from(*at) + 100), &[*at]);
    let (set, mut value): (Vec<_>, _) = (inner.iter().flat_map(one).collect(), Vec::new());
    Compression::from_code(attributes & 7).unwrap().compress(&set, &mut value).unwrap();
    message(magic, attributes, (offset, 999), &value)
}

fn converted(messages: &[Vec<u8>]) -> Bytes {
    convert(&messages.concat().into(), 0, usize::MAX).unwrap()
}

fn batches(messages: &[Vec<u8>]) -> Vec<Batch> {
    parse(converted(messages), 0).unwrap()
}

/// Offsets and timestamps.
fn records(messages: &[Vec<u8>]) -> Vec<(Offset, i64)> {
    let all = batches(messages).into_iter().flat_map(|batch| {
        batch.verify_crc().unwrap();
        batch.records().unwrap()
    });
    all.map(|record| (record.offset, record.timestamp_ms)).collect()
}

#[test]
fn messages_keep_their_offsets_and_timestamps() {
    let plain = [message(0, 0, (3, 0), b"a"), message(1, 0, (7, 50), b"b")];
    assert_eq!(records(&plain), [(3, -1), (7, 50)]);
    let record = batches(&plain)[1].records().unwrap().remove(0);
    assert_eq!((record.key, record.value), (Some("k".into()), Some("b".into())));
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4] {
        // Compaction has left gaps, and with magic 1 has removed the relative offsets 0 and 1.
        let absolute = wrapper(0, codec.code(), 24, &[20, 21, 24]);
        let relative = wrapper(1, codec.code(), 36, &[2, 3, 6]);
        let expected = [(20, -1), (21, -1), (24, -1), (32, 102), (33, 103), (36, 106)];
        assert_eq!(records(&[absolute, relative.clone()]), expected);
        let header = batches(&[relative])[0].header;
        assert_eq!((header.compression(), header.next_offset()), (codec, 37));
    }
}

#[test]
fn the_append_time_of_a_compressed_message_holds_for_all_in_it() {
    let both = [wrapper(1, 1 | APPEND_TIME, 1, &[0, 1]), message(1, APPEND_TIME, (2, 5), b"a")];
    assert_eq!(records(&both), [(0, 999), (1, 999), (2, 5)]);
    assert!(batches(&both).iter().all(|it| it.header.timestamp_type() == TimestampType::LogAppend));
}

#[test]
fn formats_may_alternate_and_a_response_may_end_anywhere() {
    let log = [batch(0, 1, "ab").to_vec(), wrapper(1, 1, 3, &[0, 1]), batch(4, 1, "c").to_vec()];
    let whole = Bytes::from(log.concat());
    assert!(has_old_format(&whole) && !has_old_format(&log[0]));
    for end in 0..=whole.len() {
        let complete = (1..=3).filter(|count| log[..*count].concat().len() <= end).count();
        let cut = convert(&whole.slice(..end), 0, usize::MAX).unwrap();
        assert_eq!(cut, converted(&log[..complete]), "{end} bytes");
    }
    assert_eq!(convert(&whole, 0, 1).unwrap(), log[0]);
}

#[test]
fn an_invalid_message_is_an_error_once_it_is_at_the_front() {
    let mut corrupt = message(1, 0, (1, 0), b"a");
    *corrupt.last_mut().unwrap() ^= 1;
    let mut huge = corrupt.clone();
    huge[8] = 0x7f;
    let misplaced = [wrapper(1, 1, 9, &[1, 1]), wrapper(1, 1, 1, &[2]), wrapper(0, 1, 9, &[8])];
    let others = [corrupt, huge, wrapper(1, 1, 9, &[]), message(1, 0, (u64::MAX, 0), b"a")];
    for bad in misplaced.into_iter().chain(others) {
        assert!(has_old_format(&bad));
        assert!(matches!(convert(&bad.clone().into(), 1, 1000), Err(Halt::Unsupported(1, _))));
        assert_eq!(records(&[message(0, 0, (0, 0), b"a"), bad]), [(0, -1)]);
    }
}

#[test]
fn no_changed_byte_of_a_message_panics() {
    let whole = [wrapper(1, 1, 9, &[0, 2]), wrapper(0, 3, 12, &[10, 12])].concat();
    for at in 0..whole.len() {
        for byte in [0, 0x7f, 0xff] {
            let mut changed = whole.clone();
            changed[at] = byte;
            entry::response(&changed);
        }
    }
}

#[test]
fn a_copy_starts_inside_a_compressed_message_and_recognizes_it_later() {
    let (mut copy, standing) = (PartitionCopy::new(0, None), Standing::new(Some(0), Some(1000)));
    let take = |copy: &mut PartitionCopy, epoch, messages: &[Vec<u8>]| {
        copy.fetched(epoch, Fetched::new(11, 20, converted(messages)), (0, 0), standing)
    };
    let log = [wrapper(1, 1, 12, &[0, 1, 2]), message(1, 0, (13, 0), b"a")];
    assert_eq!(take(&mut copy, 0, &log[..1]).unwrap().unwrap().skip_to, 10);
    assert_eq!(take(&mut copy.clone(), 1, &log).unwrap().unwrap().batches.len(), 1);

    // Compaction has shortened it, or the source has other records there. Only they can tell.
    for (other, is_same) in
        [(wrapper(1, 1, 12, &[1, 2]), true), (wrapper(1, 1, 12, &[0, 1]), false)]
    {
        let (mut copy, theirs) = (copy.clone(), [other, log[1].clone()]);
        assert_eq!(take(&mut copy, 1, &theirs), Ok(None));
        assert_eq!((copy.audit(12), copy.audit(13)), (None, Some(Audit::Records(Some(10)))));
        let found = compare::batches(&batches(&log[..1]), &batches(&theirs), 0..13).unwrap();
        if is_same {
            assert_eq!((found.equal, copy.compared(found, standing)), (2, Ok(())));
            assert!(take(&mut copy, 1, &theirs).unwrap().is_some() && copy.unverified_at.is_none());
        } else {
            assert_eq!(copy.compared(found, standing), Err(Halt::Diverged(11)));
        }
    }
}
