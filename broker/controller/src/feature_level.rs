//! The cluster's feature level, which keeps data of a newer release away from nodes of an older one.
//! See `docs/design/compatibility.md`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Stands for everything that one release stores and replicates. Each level includes those below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(u8);

impl FeatureLevel {
    /// The level of release 0.5.0. No broker serves below it.
    pub const MINIMUM: Self = Self(5);
    /// The formats that were added after release 0.5.0.
    pub const V6: Self = Self(6);
    /// The highest level that this build supports.
    pub const LATEST: Self = Self::V6;

    /// The level with this number, which another release may have sent. There is no level 0.
    pub const fn new(number: u8) -> Option<Self> {
        if number == 0 { None } else { Some(Self(number)) }
    }

    pub const fn number(self) -> u8 {
        self.0
    }
}

/// The level of metadata that has none recorded, and of a node that reports none.
impl Default for FeatureLevel {
    fn default() -> Self {
        Self(1)
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}
