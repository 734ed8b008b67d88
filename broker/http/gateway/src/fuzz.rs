//! The entry point for fuzzing everything that the gateway parses. The first byte chooses the parser.

use bytes::Bytes;
use tidemark_formats::{confluent::SchemaBody, json::Literal};

use crate::{
    Target,
    cursor::Cursor,
    grpc::codec::decode,
    http::{rest_proxy, write},
    messages::{ConsumeRequest, ProduceRequest},
    produce::{HEADERS_MAX, RECORDS_MAX},
};

/// Returns whether the input was accepted. Panics if a parser breaks its promises.
pub fn request(input: &[u8]) -> bool {
    let Some((choice, bytes)) = input.split_first() else { return false };
    let (text, flag) = (|| String::from_utf8_lossy(bytes), choice & 0x80 != 0);
    match choice % 8 {
        0 => write::parse_records(bytes, Literal { key: flag, value: flag }).is_ok(),
        1 => {
            let formats = rest_proxy::FORMATS;
            rest_proxy::parse(bytes, formats[usize::from(choice / 8) % formats.len()].1).is_ok()
        }
        2 => decode::<ProduceRequest>(Bytes::copy_from_slice(bytes)).is_ok_and(|request| {
            let headers: usize = request.records.iter().map(|record| record.headers.len()).sum();
            assert!(request.records.len() <= RECORDS_MAX && headers <= HEADERS_MAX);
            true
        }),
        3 => decode::<ConsumeRequest>(Bytes::copy_from_slice(bytes)).is_ok(),
        4 => {
            use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
            Cursor::parse(&URL_SAFE_NO_PAD.encode(bytes)).is_ok_and(|cursor| {
                assert_eq!(Cursor::parse(&cursor.text()).as_ref(), Ok(&cursor));
                true
            })
        }
        5 => text().parse().is_ok_and(|uri| Target::parse(&uri).is_ok()),
        6 => serde_json::from_str::<SchemaBody>(&text())
            .is_ok_and(|mut it| it.take_definition().is_ok()),
        _ => tidemark_formats::position::Range::parse(&text(), 1 << 40).is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEEDS: [&[u8]; 9] = [
        b"\x00[{\"key\":{\"a\":1},\"value\":\"v\",\"headers\":[{\"key\":\"h\",\"value_base64\":\"/w==\"}]}]",
        b"\x09{\"records\":[{\"key\":\"YQ==\",\"partition\":1,\"timestamp\":5,\"headers\":[{\"key\":\"h\",\"value\":\"YQ==\"}]}]}",
        b"\x19{\"key_schema_id\":1,\"value_schema\":\"\\\"int\\\"\",\"records\":[{\"key\":\"k\",\"value\":1}]}",
        b"\x02\x0a\x01t\x12\x0a\x12\x01v\x1a\x03\x0a\x01h\x20\x01",
        b"\x03\x0a\x06\x0a\x01t\x2a\x01g",
        b"\x04\x01\x95\x91\x93\xa1t\xc4\x100123456789abcdef\x81\x00\x05\xc2\xa1g\xc0\x09",
        b"\x05/subjects/a%2Fb/versions?deleted=true",
        b"\x06{\"schema\":\"{}\",\"references\":[{\"name\":\"a\",\"subject\":\"b\",\"version\":-1}],\"metadata\":{\"x\":null}}",
        b"\x07@2026-02-14T10:30:00Z:1h",
    ];

    #[test]
    fn mutations_of_valid_requests_are_accepted_or_refused() {
        for seed in SEEDS {
            assert!(request(seed), "{}", seed.escape_ascii());
            for at in 1..seed.len() {
                request(&seed[..at]);
                for byte in [0, b'"', b'[', b'9', 0x7f, 0xdd, 0xff] {
                    request(&[&seed[..at], &[byte], &seed[at + 1..]].concat());
                }
            }
        }
    }

    #[test]
    fn many_small_elements_are_refused_without_memory_for_each() {
        let repeated = |head: &[u8], unit: &[u8], tail: &[u8]| {
            [head, &unit.repeat((2 << 20) / unit.len()), tail].concat()
        };
        let headers = [&b"\x02\x12\x80\x80\x80\x01"[..], &b"\x1a\x00".repeat(1 << 20)].concat();
        for input in [
            repeated(b"\x00[", b"1,", b"1]"),
            repeated(b"\x00{\"value\":1,\"headers\":[", b"\"\",", b"\"\"]}"),
            repeated(b"\x00{\"value\":1,\"key\":[", b"1,", b"1]}"),
            repeated(b"\x00", b"[", b""),
            repeated(b"\x01{\"records\":[", b"{},", b"{}]}"),
            repeated(b"\x01{\"records\":[{\"headers\":[", b"{\"key\":\"\"},", b"{}]}]}"),
            repeated(b"\x02", b"\x12\x00", b""),
            headers,
        ] {
            let used = allocation_counter::measure(|| assert!(!request(&input)));
            assert!(
                used.bytes_max < 3 * input.len() as u64,
                "{}: {used:?}",
                input[..30].escape_ascii()
            );
        }
    }
}
