//! The cluster's feature level, which keeps data of a newer release away from nodes of an older one.
//! See `docs/design/compatibility.md`.

use std::{borrow::Cow, fmt};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{ErrorCode, Failure};

/// Stands for everything that one release stores and replicates. Each level includes those below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(u8);

impl FeatureLevel {
    /// The first release.
    pub const V1: Self = Self(1);
    /// Users, ACLs, quotas, and the topic settings for timestamps and compaction.
    pub const V2: Self = Self(2);
    /// The first level that the metadata log records explicitly.
    pub const V3: Self = Self(3);
    /// Typed metadata records, and the record of accepted losses.
    pub const V4: Self = Self(4);
    /// The findings of mirrors, and promotions that begin a leader epoch.
    pub const V5: Self = Self(5);
    /// The highest level that this build supports.
    pub const LATEST: Self = Self::V5;

    /// The level with this number, which a newer node may have sent. There is no level 0.
    pub const fn new(number: u8) -> Option<Self> {
        if number == 0 { None } else { Some(Self(number)) }
    }

    pub const fn number(self) -> u8 {
        self.0
    }

    /// The least that a node supports, judging by the flag that stood in for levels before level 3.
    pub(crate) const fn implied_by(supports_access: bool) -> Self {
        if supports_access { Self::V2 } else { Self::V1 }
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// Something that nodes below a level would misread, lose or stop at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feature {
    level: FeatureLevel,
    name: Cow<'static, str>,
}

impl Feature {
    /// `name` completes "feature level 3 is required for ...".
    pub const fn new(level: FeatureLevel, name: &'static str) -> Self {
        Self { level, name: Cow::Borrowed(name) }
    }

    pub(crate) fn setting(level: FeatureLevel, name: String) -> Self {
        Self { level, name: Cow::Owned(name) }
    }

    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// The error for a request that needs this feature while `node` runs an earlier version.
    pub fn unsupported_by(&self, node: &str) -> Failure {
        let message = format!(
            "{self}, but {node} runs an earlier version; upgrade all nodes first, and remove \
             those that are permanently gone"
        );
        Failure::new(ErrorCode::InvalidRequest, message)
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "feature level {} is required for {}", self.level, self.name)
    }
}
