//! Checks `docs/protocol.md`, so that one can write a client from it: every hex block against the
//! encoder and the decoder, and every table against the code. [`outline`] covers the generated tables.

mod access;
mod audit;
mod cluster;
mod example;
mod groups;
mod outline;
mod queues;
mod samples;
mod transactions;

use std::{collections::BTreeMap, fs, path::Path};

use bytes::BytesMut;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tidemark_protocol::{
    Compression, Failure,
    api::Request,
    batch::batches,
    frame::{Frame, FrameDecoder, FrameKind, Preface, encode_head},
    limits, messagepack,
    messages::*,
    partitioner::{murmur2, partition_for_key},
};

/// The page that clients are written from, followed by its test vectors.
fn document() -> String {
    ["../docs/protocol.md", "tests/protocol/document/frames.md"].map(page).concat()
}

fn page(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The bytes of every fenced block tagged `hex name=…`, comments and spaces dropped.
fn hex_blocks(document: &str) -> BTreeMap<String, Vec<u8>> {
    let mut blocks = BTreeMap::new();
    for part in document.split("```hex name=").skip(1) {
        let (name, rest) = part.split_once('\n').unwrap();
        let body = rest.split("```").next().unwrap();
        let digits = body.lines().map(|line| line.split('#').next().unwrap()).collect::<String>();
        let bytes = digits.split_whitespace().map(|byte| {
            u8::from_str_radix(byte, 16).unwrap_or_else(|_| panic!("{name}: {byte:?}"))
        });
        assert!(blocks.insert(name.to_owned(), bytes.collect()).is_none(), "{name} is there twice");
    }
    blocks
}

/// The rows of the table whose head begins with `head`, as cells without code marks.
fn table<'a>(document: &'a str, head: &str) -> Vec<Vec<&'a str>> {
    let start = document.find(head).unwrap_or_else(|| panic!("no table begins with {head:?}"));
    rows(document[start..].trim_start())
}

/// The rows below the head and the rule of the table at the front of `text`.
fn rows(text: &str) -> Vec<Vec<&str>> {
    let lines = text.lines().skip(2).take_while(|line| line.starts_with('|'));
    lines
        .map(|line| {
            line.trim_matches('|').split('|').map(|cell| cell.trim().trim_matches('`')).collect()
        })
        .collect()
}

fn frame(bytes: &[u8]) -> Frame {
    let mut buffer = BytesMut::from(bytes);
    let frame = FrameDecoder::new(limits::FRAME_BYTES_MAX).decode(&mut buffer).unwrap().unwrap();
    assert!(buffer.is_empty(), "bytes follow the frame");
    frame
}

/// Reads the frame's header as a `T` and writes the frame again.
fn again<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Vec<u8> {
    let frame = frame(bytes);
    let header: T = frame.message().unwrap();
    let head = encode_head(frame.kind, frame.api, frame.correlation, &header, frame.payload.len())
        .unwrap();
    [&head, &frame.payload[..]].concat()
}

fn response_again<R: Request>(bytes: &[u8]) -> Vec<u8> {
    again::<Result<R::Response, Failure>>(bytes)
}

#[test]
fn every_hex_block_is_what_the_encoder_writes() {
    let document = document();
    let mut written = hex_blocks(&document);
    for (name, bytes) in example::blocks() {
        assert_eq!(written.remove(name), Some(bytes), "{name}");
    }
    assert!(written.is_empty(), "not in the example: {:?}", written.keys());
}

#[test]
fn every_hex_block_is_understood_by_the_decoder() {
    let blocks = hex_blocks(&document());
    for (name, bytes) in &blocks {
        let written_again = match name.as_str() {
            "preface" => {
                let preface = Preface::decode(bytes.first_chunk().unwrap()).unwrap();
                assert_eq!(preface.negotiate(Preface::OURS), Some(1));
                preface.encode().to_vec()
            }
            "settings" => {
                let settings: TopicSettings =
                    messagepack::decode(bytes, limits::REQUEST_PARTITIONS_MAX).unwrap();
                samples::encoded(&settings)
            }
            "metadata-request" => again::<MetadataRequest>(bytes),
            "metadata-response" => response_again::<MetadataRequest>(bytes),
            "create-topic-request" => again::<CreateTopicRequest>(bytes),
            "create-topic-response" | "create-topic-failure" => {
                response_again::<CreateTopicRequest>(bytes)
            }
            "produce-request" => again::<ProduceRequest>(bytes),
            "produce-response" => response_again::<ProduceRequest>(bytes),
            "fetch-request" => again::<FetchRequest>(bytes),
            "fetch-response" => response_again::<FetchRequest>(bytes),
            "subscribe-request" => again::<SubscribeRequest>(bytes),
            "subscribe-response" => response_again::<SubscribeRequest>(bytes),
            "push" | "last-push" => again::<PushHeader>(bytes),
            "credit" => again::<CreditHeader>(bytes),
            "cancel" => again::<()>(bytes),
            other => panic!("what is in {other}?"),
        };
        assert_eq!(&written_again, bytes, "{name}");
    }
}

#[test]
fn the_batch_in_the_example_holds_the_record_it_says() {
    let blocks = hex_blocks(&document());
    for name in ["produce-request", "fetch-response", "push"] {
        let batch = batches(frame(&blocks[name]).payload).next().unwrap().unwrap();
        let checked = batch.validate_for_append(limits::BATCH_BYTES_MAX, usize::MAX).unwrap();
        batch.require_max_timestamp(checked).unwrap();
        let records = batch.records().unwrap();
        assert_eq!(records.len(), 1);
        assert_eq!((records[0].offset, records[0].timestamp_ms), (0, example::SENT_AT_MS));
        assert_eq!(records[0].key.as_deref(), Some(&b"user-7"[..]));
        assert_eq!(records[0].value.as_deref(), Some(&b"hello"[..]));
    }
}

#[test]
fn the_table_of_kinds_is_complete() {
    let document = document();
    let kinds = table(&document, "| kind | name | from |");
    assert_eq!(kinds.len(), FrameKind::ALL.len());
    for (row, kind) in kinds.iter().zip(FrameKind::ALL) {
        assert_eq!(row[..2], [kind.number().to_string(), format!("{kind:?}").to_lowercase()]);
    }
}

#[test]
fn the_table_of_codecs_is_complete() {
    let document = document();
    let codecs = table(&document, "| number | codec |");
    let written: Vec<_> = codecs.iter().map(|row| [row[0].to_owned(), row[1].to_owned()]).collect();
    assert_eq!(
        written,
        Compression::ALL.map(|codec| [codec.code().to_string(), codec.to_string()])
    );
}

#[test]
fn keys_have_the_hashes_and_partitions_of_the_table() {
    let document = document();
    let rows = table(&document, "| key | hash as an i32 |");
    assert!(rows.len() >= 5);
    for row in rows {
        let key = row[0].as_bytes();
        assert_eq!(row[1], murmur2(key).cast_signed().to_string(), "{row:?}");
        assert_eq!(row[2], partition_for_key(key, 7).to_string(), "{row:?}");
    }
}

#[test]
fn no_message_nests_deeper_than_the_document_says() {
    fn levels(bytes: &[u8]) -> usize {
        // The least depth at which decoding succeeds.
        (1..=messagepack::DEPTH_MAX)
            .find(|depth| {
                let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
                decoder.set_max_depth(depth + 1);
                serde::de::IgnoredAny::deserialize(&mut decoder).is_ok()
            })
            .unwrap()
    }
    let headers = samples::all().into_iter().filter_map(|sample| sample.header);
    let deepest = headers.map(|(_, _, header)| levels(&header)).max().unwrap();
    assert!(document().contains(&format!("has more than {deepest} levels")), "{deepest}");
}

#[test]
fn the_limits_are_those_of_the_code() {
    let document = document();
    let written = table(&document, "| limit | value |")
        .into_iter()
        .map(|row| row[1].trim_end_matches(" bytes").replace(',', "").parse::<usize>().unwrap());
    let limits = [
        limits::FRAME_BYTES_MAX,
        limits::HEADER_BYTES_MAX,
        limits::REQUEST_PARTITIONS_MAX,
        limits::TOPIC_PARTITIONS_MAX as usize,
        messagepack::DEPTH_MAX,
        limits::BATCH_BYTES_MAX,
        limits::BATCH_DECOMPRESSED_BYTES_MAX,
        limits::BATCH_RECORDS_MAX as usize,
        limits::RECORD_HEADERS_MAX,
        limits::TOPIC_NAME_BYTES_MAX,
    ];
    assert_eq!(written.collect::<Vec<_>>(), limits);
}

#[test]
fn every_sample_is_a_seed_of_the_fuzzer() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/message");
    for sample in samples::all() {
        let Some((api, kind, header)) = sample.header else { continue };
        let seed = [&[u8::try_from(api).unwrap(), kind.number()][..], &header].concat();
        let path = corpus.join(&sample.structure);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            fs::write(&path, &seed).unwrap();
        }
        assert_eq!(fs::read(&path).ok(), Some(seed), "{} is out of date", path.display());
    }
}
