//! The mirrors' share of a cluster's health.

use tidemark_protocol::messages::MirrorStatus;

use crate::quantity;

pub(super) fn problems(mirror: &MirrorStatus) -> impl Iterator<Item = String> {
    mirror.problems.iter().map(|problem| format!("mirror {}: {problem}", mirror.name))
}

/// The mirror's lag.
pub(super) fn note(mirror: &MirrorStatus) -> String {
    let records = mirror.topics.iter().try_fold(0_u64, |sum, it| sum.checked_add(it.lag_records?));
    let seconds = mirror.topics.iter().map(|it| it.lag_ms).max().unwrap_or(0) / 1000;
    format!(
        "mirror {}: {} read-only, {} and {seconds} s behind",
        mirror.name,
        quantity::counted(mirror.topics.len() as u64, "topic"),
        records.map_or("an unknown number of records".to_owned(), |it| quantity::counted(
            it, "record"
        )),
    )
}
