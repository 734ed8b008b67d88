//! The names of objects. Numbers have 20 digits, so that names sort like them.
//!
//! ```text
//! CLUSTER/in-use
//! CLUSTER/roll-call
//! CLUSTER/roll-call-TOKEN
//! CLUSTER/catalog/NUMBER.json
//! CLUSTER/claims/NUMBER.json
//! CLUSTER/consistent-cuts/NUMBER.json
//! CLUSTER/restored/SOURCE_CLUSTER/PART/RANDOM.json
//! CLUSTER/topics/TOPIC_ID/closed.json
//! CLUSTER/topics/TOPIC_ID/PARTITION/manifests/NUMBER.json
//! CLUSTER/topics/TOPIC_ID/PARTITION/chapters/BASE-RANDOM.json
//! CLUSTER/topics/TOPIC_ID/PARTITION/claims/CLUSTER+TOPIC_ID
//! CLUSTER/topics/TOPIC_ID/PARTITION/producers/EPOCH-FLOOR
//! CLUSTER/topics/TOPIC_ID/PARTITION/BASE-RANDOM.log
//! ```

use tidemark_protocol::{LeaderEpoch, Offset, TopicId, TopicPartition};

const NAME_BYTES_MAX: usize = 512;
const CLAIMS: &str = "/claims/";
const PRODUCERS: &str = "/producers/";
const MANIFESTS: &str = "manifests";

pub fn topics(cluster_id: &str) -> String {
    format!("{cluster_id}/topics")
}

pub fn topic(cluster_id: &str, topic_id: TopicId) -> String {
    format!("{}/{topic_id}", topics(cluster_id))
}

pub fn partition(cluster_id: &str, id: TopicPartition) -> String {
    format!("{}/{}", topic(cluster_id, id.topic_id), id.partition)
}

pub fn catalog(cluster_id: &str) -> String {
    format!("{cluster_id}/catalog")
}

/// The object by which a broker recognizes the store that it has used before.
pub fn in_use(cluster_id: &str) -> String {
    format!("{cluster_id}/in-use")
}

/// The object by which a single node asks whether another process runs on a copy of its data. It has a token.
pub fn roll_call(cluster_id: &str) -> String {
    format!("{cluster_id}/roll-call")
}

/// The answer to the [`roll_call`] with this token.
pub fn roll_call_answer(cluster_id: &str, token: u64) -> String {
    format!("{}-{token:020}", roll_call(cluster_id))
}

/// The register of the claims on the cluster's objects.
pub fn claims(cluster_id: &str) -> String {
    format!("{cluster_id}/claims")
}

pub(crate) fn closed(cluster_id: &str, topic_id: TopicId) -> String {
    format!("{}/closed.json", topic(cluster_id, topic_id))
}

pub(crate) fn consistent_cuts(cluster_id: &str) -> String {
    format!("{cluster_id}/consistent-cuts")
}

pub(crate) fn receipts(cluster_id: &str, source_id: &str, part: &str) -> String {
    format!("{cluster_id}/restored/{source_id}/{part}")
}

pub fn is_data(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, extension)| extension == "log")
}

pub fn manifests(partition_dir: &str) -> String {
    format!("{partition_dir}/{MANIFESTS}")
}

pub fn is_manifest(name: &str) -> bool {
    name.rsplit('/').nth(1) == Some(MANIFESTS)
}

pub(crate) fn producers(partition_dir: &str, epoch: LeaderEpoch, floor: Offset) -> String {
    format!("{partition_dir}{PRODUCERS}{epoch:020}-{floor:020}")
}

/// The floor of a snapshot of producers.
pub(crate) fn floor_of(name: &str) -> Option<Offset> {
    name.rsplit_once(PRODUCERS)?.1.split_once('-')?.1.parse().ok()
}

pub(crate) fn numbered(dir: &str, number: u64) -> String {
    format!("{dir}/{number:020}.json")
}

/// The number of a manifest or a catalog.
pub fn number_of(name: &str) -> Option<u64> {
    let digits = name.rsplit('/').next()?.strip_suffix(".json")?;
    digits.parse().ok().filter(|_| digits.len() == 20)
}

/// Whether the object is below the directory.
pub fn is_in(name: &str, dir: &str) -> bool {
    name.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
}

/// The cluster that an object or a directory belongs to.
pub(crate) fn cluster_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(cluster_id, _)| cluster_id)
}

/// The directory of the partition that an object belongs to.
pub(crate) fn partition_of(name: &str) -> Option<&str> {
    name.match_indices('/').nth(3).map(|(at, _)| &name[..at])
}

/// The claim by which the partition in `claimant` keeps objects of `dir` from being deleted.
pub(crate) fn claim(dir: &str, claimant: &str) -> String {
    let mut segments = claimant.split('/').step_by(2);
    let (cluster_id, topic_id) = (segments.next().unwrap_or(""), segments.next().unwrap_or(""));
    format!("{dir}{CLAIMS}{cluster_id}+{topic_id}")
}

/// The directory of the partition that made this claim. A restore keeps the partition's index.
pub(crate) fn claimant(name: &str) -> Option<String> {
    let (dir, claim) = name.split_once(CLAIMS)?;
    let (cluster_id, topic_id) = claim.split_once('+')?;
    let claimant = format!("{cluster_id}/topics/{topic_id}/{}", dir.rsplit('/').next()?);
    is_valid(&claimant).then_some(claimant)
}

/// Whether a name from a manifest or a user stays inside the bucket and needs no escaping.
pub fn is_valid(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_segment = |it: &str| !matches!(it, "" | "." | "..") && it.bytes().all(is_plain);
    name.len() <= NAME_BYTES_MAX && name.split('/').all(is_segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_names_its_claimant() {
        let name = claim("old/topics/a/7", "new/topics/b/7");
        assert_eq!(partition_of(&name), Some("old/topics/a/7"));
        assert_eq!(claimant(&name).as_deref(), Some("new/topics/b/7"));
        assert_eq!(claimant("old/topics/a/7/0-1.log"), None);
    }

    #[test]
    fn names_cannot_leave_the_bucket() {
        assert!(is_valid("c/topics/a/7/0-1.log"));
        for name in ["", "/etc/passwd", "a/../b", "a//b", "a/b?x", "a/%2e%2e"] {
            assert!(!is_valid(name), "{name}");
        }
    }
}
