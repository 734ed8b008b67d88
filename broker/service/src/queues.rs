//! Requests of share groups, for both protocols. Fetches and acknowledgements go to the partitions'
//! leaders, settings to any broker, and everything else to the group's coordinator.

pub mod acknowledge;
pub mod administer;
pub mod fetch;
pub mod letters;
pub mod membership;
pub mod records;
pub mod redrive;
pub mod settings;

use tidemark_controller::Image;
use tidemark_coordinator::limits::GROUP_NAME_BYTES_MAX;
use tidemark_protocol::{ErrorCode, Failure, messages::Operation};
use tidemark_queue::{Settings, settings::LOCK_MS};

use crate::{Guarded, group as named};

/// Refuses what the caller may not do to a group, and a name that no group can have.
pub fn require_group(
    broker: &Guarded,
    image: &Image,
    operation: Operation,
    group: &str,
) -> Result<(), Failure> {
    broker.require_by(image, operation, named(group))?;
    if (1..=GROUP_NAME_BYTES_MAX).contains(&group.len()) {
        return Ok(());
    }
    let message = format!(
        "the group's name must have 1 to {GROUP_NAME_BYTES_MAX} bytes, not {}",
        group.len()
    );
    Err(Failure::new(ErrorCode::InvalidGroup, message))
}

/// The lock duration that a request asks for, or else the group's.
pub(crate) fn lock_ms(settings: &Settings, asked_ms: Option<u32>) -> Result<u64, Failure> {
    let lock_ms = asked_ms.map_or(settings.lock_ms, u64::from);
    if LOCK_MS.contains(&lock_ms) {
        return Ok(lock_ms);
    }
    let message =
        format!("a lock must last {} to {} ms, not {lock_ms}", LOCK_MS.start(), LOCK_MS.end());
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}
