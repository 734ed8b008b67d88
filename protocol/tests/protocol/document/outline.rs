//! Keeps `outline.txt` equal to what the compiled code does: the numbers of APIs, errors and
//! enumerations, and each structure's fields with the number of those that the decoder requires.
//!
//! `tests/python/protocol_reference.py` compares the same file with the manual's generated tables.

use std::{collections::BTreeSet, fmt::Debug, fs, path::Path};

use tidemark_protocol::{ErrorCode, api::Api, messages::*};

use super::{cluster, samples};

fn enumeration<T: TryFrom<u8> + Debug>(name: &str) -> String {
    let cases: Vec<_> = (0..=u8::MAX)
        .filter_map(|code| Some(format!("{code}={:?}", T::try_from(code).ok()?)))
        .collect();
    format!("enum {name} {}", cases.join(" "))
}

fn enumerations() -> Vec<String> {
    vec![
        enumeration::<Acks>("Acks"),
        enumeration::<Durability>("Durability"),
        enumeration::<OffsetQuery>("OffsetQuery"),
        enumeration::<CoordinatorKind>("CoordinatorKind"),
        enumeration::<GroupState>("GroupState"),
        enumeration::<MemberState>("MemberState"),
        enumeration::<RemovalReason>("RemovalReason"),
        enumeration::<BrokerChange>("BrokerChange"),
        enumeration::<PlanGoal>("PlanGoal"),
        enumeration::<Election>("Election"),
        enumeration::<WantedState>("WantedState"),
        enumeration::<TransactionStatus>("TransactionStatus"),
        enumeration::<Isolation>("Isolation"),
        enumeration::<Mechanism>("Mechanism"),
        enumeration::<ResourceKind>("ResourceKind"),
        enumeration::<Pattern>("Pattern"),
        enumeration::<Operation>("Operation"),
        enumeration::<Permission>("Permission"),
        enumeration::<QueueOutcome>("QueueOutcome"),
        enumeration::<RecordState>("RecordState"),
        enumeration::<RecordChange>("RecordChange"),
        enumeration::<StoredState>("StoredState"),
        enumeration::<SchemaType>("SchemaType"),
        enumeration::<Compatibility>("Compatibility"),
        enumeration::<RegistryMode>("RegistryMode"),
    ]
}

fn refusal_case(refusal: &ReplicaRefusal) -> String {
    // As `{:?}` has it: `Case { field: value, other: value }`.
    let text = format!("{refusal:?}");
    let (case, fields) = text.split_once(" { ").unwrap();
    let names: Vec<_> = fields.split(", ").filter_map(|field| field.split(':').next()).collect();
    let wire = samples::encoded(refusal);
    // A map with one entry, a fixstr, an array.
    assert_eq!((wire[0], usize::from(wire[1] & 0x1f)), (0x81, case.len()));
    assert_eq!(&wire[2..2 + case.len()], case.as_bytes());
    assert_eq!(usize::from(wire[2 + case.len()] & 0x0f), names.len());
    format!("case ReplicaRefusal {case} {}", names.join(" "))
}

#[test]
fn the_outline_is_that_of_the_code() {
    let mut lines = BTreeSet::new();
    lines.extend(enumerations());
    lines.extend(cluster::refusals().iter().map(refusal_case));
    lines.extend(Api::ALL.iter().map(|api| format!("api {} {}", api.name(), api.number())));
    for code in ErrorCode::ALL {
        lines.insert(format!("error {} {} {}", code.name(), code.code(), code.is_retriable()));
    }
    for sample in samples::all() {
        let head = ["struct".to_owned(), sample.structure, sample.required.to_string()];
        lines.insert([&head[..], &sample.fields[..]].concat().join(" "));
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/protocol/document/outline.txt");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, Vec::from_iter(lines.clone()).join("\n") + "\n").unwrap();
    }
    let stored: BTreeSet<_> =
        fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
    let differences: Vec<_> = lines.symmetric_difference(&stored).collect();
    assert!(differences.is_empty(), "run this test with UPDATE_DOCS=1: {differences:#?}");
}
