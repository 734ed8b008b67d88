//! Operations that fail without any effect, while the process keeps running.

use std::{io, path::Path};

use super::{SimDisk, State};
use crate::disk::{DiskError, Operation, Result};

/// Which operations a disk refuses. A directory whose sync was refused keeps its unsynced names.
#[derive(Clone, Debug, Default)]
pub struct Refusals {
    /// Writes are never refused.
    pub operations: Vec<Operation>,
    /// This many of a thousand such operations fail.
    pub per_mille: u64,
    /// Whether they fail with `ENOSPC` instead of `EIO`.
    pub is_full: bool,
}

impl SimDisk {
    /// Changes which operations fail from now on. A fork of the disk refuses none.
    pub fn refuse(&self, refusals: Refusals) {
        self.lock_state().refusals = refusals;
    }

    /// The number of operations that have failed because of [`SimDisk::refuse`].
    pub fn refused(&self) -> u64 {
        self.lock_state().refused
    }
}

impl State {
    pub(super) fn check_refusal(&mut self, operation: Operation, path: &Path) -> Result<()> {
        let Refusals { operations, per_mille, is_full } = &self.refusals;
        if !operations.contains(&operation) || self.rng.below(1_000) >= *per_mille {
            return Ok(());
        }
        self.refused += 1;
        let path = path.to_owned();
        Err(if *is_full {
            DiskError::Full { operation, path }
        } else {
            DiskError::Io { operation, path, source: io::Error::from(rustix::io::Errno::IO) }
        })
    }
}
