//! Documents and objects with any content: the fuzz corpus, and random changes of it.

#[expect(unreachable_pub, reason = "a library for the fuzz targets")]
#[path = "../../fuzz/entry.rs"]
mod entry;

use std::{collections::BTreeSet, path::Path};

use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
use serde_json::{Value, json};
use tidemark_bucket::{BucketError, Manifest};

use crate::rig::batch;

fn cases(count: u32) -> ProptestConfig {
    let mut config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        (config.cases, config.rng_seed) = (count, RngSeed::Fixed(1));
    }
    config
}

fn seed(name: &str) -> Vec<u8> {
    std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name)).unwrap()
}

fn documents(name: &str) -> Value {
    let lines = String::from_utf8(seed(name)).unwrap();
    lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
}

fn lines(documents: &Value) -> Vec<u8> {
    let lines: Vec<_> = documents.as_array().unwrap().iter().map(Value::to_string).collect();
    lines.join("\n").into_bytes()
}

/// The JSON pointers to everything inside a value.
fn pointers(value: &Value, at: &str, all: &mut Vec<String>) {
    let children: Vec<_> = match value {
        Value::Array(items) => {
            items.iter().enumerate().map(|(i, it)| (i.to_string(), it)).collect()
        }
        Value::Object(fields) => fields.iter().map(|(name, it)| (name.clone(), it)).collect(),
        _ => Vec::new(),
    };
    for (name, child) in children {
        all.push(format!("{at}/{name}"));
        pointers(child, &format!("{at}/{name}"), all);
    }
}

/// Changes a value to another of its type, which the parser will not simply reject.
fn change(value: &mut Value, choice: usize) {
    let numbers = [0, 1, 9, 10, 20, 35, 61, 1 << 31, i64::MAX.cast_unsigned(), u64::MAX - 500];
    let names = ["", "../x", "c/topics/t/0/chapters/a.json", "c/topics/t/0/chapters/b.json"];
    match value {
        Value::Number(_) if choice < numbers.len() => *value = json!(numbers[choice]),
        Value::Number(_) => *value = json!(if choice.is_multiple_of(2) { -1 } else { i64::MIN }),
        Value::String(_) => *value = json!(names[choice % names.len()]),
        Value::Array(items) if !items.is_empty() => match choice % 4 {
            0 => items.clear(),
            1 => items.reverse(),
            2 => drop(items.remove(0)),
            _ => items.push(items[0].clone()),
        },
        _ => {}
    }
}

const CHOICES: usize = 12;

type Target = fn(&[u8]) -> bool;

/// Seeds that have every field of their documents between them.
const SEEDS: [(&str, Target); 6] = [
    ("manifest/chapters", entry::manifest),
    ("manifest/marks", entry::manifest),
    ("catalog/recreated", entry::catalog),
    ("catalog/versions", entry::catalog),
    ("cut/trims", entry::cut),
    ("cut/consistent", entry::cut),
];

fn changed(name: &str, changes: &[(Index, usize)]) -> Vec<u8> {
    let (mut documents, mut all) = (documents(name), Vec::new());
    pointers(&documents, "", &mut all);
    for (at, choice) in changes {
        documents
            .pointer_mut(at.get::<String>(&all))
            .into_iter()
            .for_each(|it| change(it, *choice));
    }
    lines(&documents)
}

#[test]
fn the_corpus_is_replayed_and_gets_past_the_checksums() {
    let targets: [(_, Target); 4] = [
        ("manifest", entry::manifest),
        ("catalog", entry::catalog),
        ("cut", entry::cut),
        ("object", entry::object),
    ];
    for (name, target) in targets {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name);
        let inputs = std::fs::read_dir(dir).unwrap().map(|it| std::fs::read(it.unwrap().path()));
        assert!(inputs.map(Result::unwrap).filter(|input| target(input)).count() > 0, "{name}");
    }
    for (name, target) in SEEDS {
        assert!(target(&seed(name)), "{name}");
    }
}

#[test]
fn no_single_change_of_a_document_causes_a_panic() {
    for (name, target) in SEEDS {
        let (original, mut all) = (documents(name), Vec::new());
        pointers(&original, "", &mut all);
        let mut tried = BTreeSet::new();
        for (at, choice) in all.iter().flat_map(|at| (0..CHOICES).map(move |choice| (at, choice))) {
            let mut value = original.pointer(at).unwrap().clone();
            change(&mut value, choice);
            if original.pointer(at) == Some(&value) || !tried.insert((at, value.to_string())) {
                continue;
            }
            let mut documents = original.clone();
            *documents.pointer_mut(at).unwrap() = value;
            let outcome = std::panic::catch_unwind(|| target(&lines(&documents)));
            assert!(outcome.is_ok(), "{name}: {at} = {}", documents.pointer(at).unwrap());
        }
    }
}

#[test]
fn manifests_beyond_the_bounds_are_refused_in_few_words() {
    let starts = vec![json!({"start": 0, "until_ms": 0}); 257];
    let changes = [
        ("/starts", json!(starts)),
        ("/entries/0/bytes", json!(1_u64 << 30)),
        ("/entries/0/object", json!("x".repeat(10_000))),
        ("/entries/0/object", json!("../../etc/passwd")),
        ("/entries/1/base", json!(11)),
        ("/end", json!("x".repeat(10_000))),
    ];
    for (at, value) in changes {
        let mut manifest = documents("manifest/entries")[0].take();
        *manifest.pointer_mut(at).unwrap() = value;
        let error = Manifest::decode("m", &entry::sealed(manifest.to_string().as_bytes()));
        let error = error.unwrap_err();
        assert!(
            matches!(error, BucketError::Corrupt { .. }) && error.to_string().len() < 200,
            "{at}"
        );
    }
}

#[test]
fn the_envelope_detects_a_changed_byte_and_a_newer_format() {
    let valid = String::from_utf8(entry::sealed(&seed("manifest/entries")).to_vec()).unwrap();
    let decode = |old, new| Manifest::decode("m", valid.replace(old, new).as_bytes());
    decode("", "").unwrap();
    assert!(matches!(decode("orders", "orderz"), Err(BucketError::Corrupt { .. })));
    let newer = decode(r#""version":1"#, r#""version":2"#);
    assert!(matches!(newer, Err(BucketError::Newer { version: 2, .. })));
}

proptest! {
    #![proptest_config(cases(500))]

    #[test]
    fn changed_documents_cause_no_panic(
        chosen in any::<Index>(),
        changes in prop::collection::vec((any::<Index>(), 0..CHOICES), 1..5),
    ) {
        let (name, target) = chosen.get(&SEEDS);
        target(&changed(name, &changes));
    }

    #[test]
    fn damaged_objects_cause_no_panic(
        damage in prop::collection::vec((any::<Index>(), any::<u8>()), 0..4),
        cut in prop::option::weighted(0.1, any::<Index>()),
    ) {
        let mut bytes = [batch(0, 0, None), batch(1, 0, Some(7)), batch(5, 0, Some(8))].concat();
        for (at, value) in damage {
            *at.get_mut(&mut bytes) = value;
        }
        bytes.truncate(cut.map_or(usize::MAX, |cut| cut.index(bytes.len())));
        entry::object(&bytes);
    }
}
