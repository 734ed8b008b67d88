//! Small state files: versioned, checksummed, and only replaced as a whole.
//!
//! `"TDMK" | u16 format version | u16 kind | u32 payload bytes | payload (MessagePack) | u32
//! CRC-32` (big-endian; the CRC covers everything before it). A reader gets either the value or the
//! reason why the file is not valid.
//!
//! A reader skips unknown fields at the end of a structure. A new field that an earlier release must
//! not ignore therefore needs a new format version.

use std::path::Path;

use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::messagepack;

use crate::{
    disk::{Disk, DiskError},
    envelope,
    error::OpenError,
};

const MAGIC: [u8; 4] = *b"TDMK";
const HEAD_BYTES: usize = 12;

/// The kind of a state file. It is stored in the file, so that a file under the name of another
/// kind is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum Kind {
    Format = 1,
    Checkpoint = 2,
    CleanMarker = 3,
    PartitionMeta = 4,
    Epochs = 5,
    Quarantine = 6,
    Truncations = 7,
    LogStart = 8,
    Index = 9,
    Compacted = 10,
    Controller = 11,
    Summary = 12,
    Removals = 13,
    Journal = 14,
    JournalEntries = 15,
    DeletedBelow = 16,
    DeletedMarkers = 17,
}

/// The version that this program writes, unless it raises that of a data directory.
const VERSION: u16 = 1;
/// The newest version of a data directory that this program opens. From 3 on, the version is the
/// feature level of the directory's cluster.
pub const DIRECTORY_VERSION_MAX: u16 = 6;

impl Kind {
    /// This program reads every version up to this one.
    fn version_max(self) -> u16 {
        if self == Self::Format { DIRECTORY_VERSION_MAX } else { VERSION }
    }
}

/// Why bytes are not a state file of the expected kind.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum StateFileError {
    #[error("{0}")]
    Damaged(String),
    #[error("format version {0}")]
    Newer(u16),
}

/// Encodes a value as a complete state file.
pub(crate) fn encode<T: Serialize>(kind: Kind, value: &T) -> Vec<u8> {
    encode_as(kind, VERSION, value)
}

/// Like [`encode`], with another format version.
pub(crate) fn encode_as<T: Serialize>(kind: Kind, version: u16, value: &T) -> Vec<u8> {
    let mut payload = Vec::new();
    messagepack::encode(value, &mut payload).expect("plain structs of numbers always serialise");
    let length = u32::try_from(payload.len()).expect("state files are far below 4 GiB");
    envelope::seal(MAGIC, version, &[&(kind as u16).to_be_bytes(), &length.to_be_bytes(), &payload])
}

/// The format version of a state file, without any check.
pub(crate) fn version_of(bytes: &[u8]) -> Option<u16> {
    bytes.first_chunk::<HEAD_BYTES>().map(|head| u16::from_be_bytes([head[4], head[5]]))
}

/// Decodes what [`encode`] wrote.
pub(crate) fn decode<T: DeserializeOwned>(kind: Kind, bytes: &[u8]) -> Result<T, StateFileError> {
    let damaged = |reason: &str| StateFileError::Damaged(reason.to_owned());
    let (version, [k0, k1, length @ ..], payload) =
        envelope::open::<6>(MAGIC, bytes).map_err(damaged)?;
    if version > kind.version_max() {
        return Err(StateFileError::Newer(version));
    }
    if u16::from_be_bytes([k0, k1]) != kind as u16 {
        return Err(damaged("it is a state file of another kind"));
    }
    if usize::try_from(u32::from_be_bytes(length)) != Ok(payload.len()) {
        return Err(damaged("its length does not match"));
    }
    // Only the size of the file limits its lists: an element takes at least one byte.
    messagepack::decode(payload, payload.len()).map_err(|error| damaged(&error.to_string()))
}

/// Replaces the file; durable when it returns `Ok`.
pub(crate) fn write<D: Disk, T: Serialize>(
    disk: &D,
    path: &Path,
    kind: Kind,
    value: &T,
) -> Result<(), DiskError> {
    disk.write_file(path, &encode(kind, value))
}

/// Reads a file. Fails if it exists and is not intact.
pub(crate) fn read<D: Disk, T: DeserializeOwned>(
    disk: &D,
    path: &Path,
    kind: Kind,
    max_bytes: usize,
) -> Result<Option<T>, OpenError> {
    let Some(bytes) = disk.read_file(path, max_bytes)? else { return Ok(None) };
    decode(kind, &bytes).map(Some).map_err(|error| match error {
        StateFileError::Damaged(reason) => OpenError::Damaged { path: path.to_owned(), reason },
        StateFileError::Newer(found) => {
            OpenError::NewerFormat { path: path.to_owned(), found, supported: kind.version_max() }
        }
    })
}

/// Reads a file that is only a cache: if it is not intact, it counts as missing.
pub(crate) fn read_cache<D: Disk, T: DeserializeOwned>(
    disk: &D,
    path: &Path,
    kind: Kind,
    max_bytes: usize,
) -> Option<T> {
    match read(disk, path, kind, max_bytes) {
        Ok(value) => value,
        Err(error) => {
            tracing::warn!(%error, "ignoring an invalid cache file; it will be rebuilt");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encoded_values_are_decoded() {
        let bytes = encode(Kind::Epochs, &vec![(1_u32, 2_u64)]);
        assert_eq!(decode::<Vec<(u32, u64)>>(Kind::Epochs, &bytes), Ok(vec![(1, 2)]));
    }

    #[test]
    fn a_list_may_fill_its_file() {
        let long = vec![0_u64; 1_100_000];
        assert_eq!(decode(Kind::Index, &encode(Kind::Index, &long)), Ok(long));
    }

    #[test]
    fn every_flipped_bit_is_found() {
        let bytes = encode(Kind::Epochs, &vec![(1_u32, 2_u64), (3, 4)]);
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<Vec<(u32, u64)>>(Kind::Epochs, &bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn another_kind_and_a_newer_version_are_refused() {
        let bytes = encode(Kind::Epochs, &1_u8);
        assert!(decode::<u8>(Kind::Quarantine, &bytes).is_err());
        let mut newer = bytes[..bytes.len() - 4].to_vec();
        newer[5] = 9;
        newer.extend_from_slice(&crc32fast::hash(&newer).to_be_bytes());
        assert_eq!(decode::<u8>(Kind::Epochs, &newer), Err(StateFileError::Newer(9)));
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            prop_assert!(decode::<Vec<u64>>(Kind::Index, &bytes).is_err());
        }
    }
}
