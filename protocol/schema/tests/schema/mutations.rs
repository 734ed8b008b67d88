//! The fuzz entries, on mutated samples.

use base64::{Engine, prelude::BASE64_STANDARD};
use tidemark_schema::{Format, Schema};

use crate::{entry, generate::Random, protobuf::LEGACY, sample_record};

/// `SCHEMA_MUTATION_SCALE` multiplies the rounds, for a longer run.
fn mutate(sample: &[u8], rounds: u64, run: impl Fn(&[u8])) {
    let scale = std::env::var("SCHEMA_MUTATION_SCALE").map_or(1, |it| it.parse().unwrap());
    for seed in 0..rounds * scale {
        let (mut random, mut bytes) = (Random(seed), sample.to_vec());
        for _ in 0..=random.below(2) {
            let (at, from) = (random.below(bytes.len()), random.below(sample.len()));
            let length = 1 + random.below(12);
            match random.below(6) {
                0 => bytes[at] = u8::try_from(random.below(256)).unwrap(),
                1 | 2 => bytes[at] ^= 1 << random.below(4),
                3 => bytes[at] = sample[from],
                4 => drop(bytes.drain(at..bytes.len().min(at + length))),
                _ => drop(bytes.splice(at..at, sample[from..].iter().copied().take(length))),
            }
        }
        run(&bytes);
    }
}

#[test]
fn mutated_schemas_parse_or_are_refused() {
    for (format, rounds) in [(Format::Avro, 300), (Format::Protobuf, 40), (Format::Json, 100)] {
        mutate(entry::sample_text(format).as_bytes(), rounds, |data| entry::schema(format, data));
    }
    for text in [LEGACY, include_str!("../../fuzz/corpus/protobuf_schema/lenient")] {
        mutate(text.as_bytes(), 15, |data| entry::schema(Format::Protobuf, data));
    }
}

#[test]
fn mutated_descriptors_parse_or_are_refused() {
    for (text, rounds) in [(entry::sample_text(Format::Protobuf), 40), (LEGACY, 15)] {
        let serialized = Schema::parse(Format::Protobuf, text, &[]).unwrap().serialized().unwrap();
        mutate(&BASE64_STANDARD.decode(serialized).unwrap(), rounds, entry::descriptor);
    }
}

#[test]
fn mutated_records_decode_or_are_refused() {
    for format in Format::ALL {
        let (schema, record) = (entry::sample(format), sample_record(format));
        for sample in [schema.encode(&record, None).unwrap(), record.into_bytes()] {
            mutate(&sample, 500, |data| entry::payload(&schema, data));
        }
    }
}
