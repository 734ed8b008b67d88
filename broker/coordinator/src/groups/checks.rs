//! The checks of names and the errors that all types of groups share.

use tidemark_protocol::{ErrorCode, Failure};

use crate::limits::{GROUP_NAME_BYTES_MAX, ID_BYTES_MAX, NAME_BYTES_MAX};

pub(super) fn check_group_name(name: &str) -> Result<(), Failure> {
    check_length("group's name", name, GROUP_NAME_BYTES_MAX)
}

pub(super) fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    check_length(what, name, NAME_BYTES_MAX)
}

pub(super) fn check_instance(name: Option<&str>) -> Result<(), Failure> {
    name.map_or(Ok(()), |name| check_length("instance", name, ID_BYTES_MAX))
}

fn check_length(what: &str, name: &str, bytes_max: usize) -> Result<(), Failure> {
    if (1..=bytes_max).contains(&name.len()) {
        return Ok(());
    }
    let message = format!("the {what} must have 1 to {bytes_max} bytes, not {}", name.len());
    Err(Failure::new(ErrorCode::InvalidGroup, message))
}

pub(super) fn unknown_group(group: &str) -> Failure {
    Failure::new(ErrorCode::UnknownGroup, format!("there is no group {group:?}"))
}

pub(super) fn unknown_member(group: &str, member: &str) -> Failure {
    let message = format!("group {group:?} has no member {member:?}: it left or was removed");
    Failure::new(ErrorCode::UnknownMember, message)
}

/// Refuses a member if another one holds the instance that it names.
pub(super) fn check_holder(member: &str, holder: Option<&str>) -> Result<(), Failure> {
    let Some(holder) = holder.filter(|holder| *holder != member) else { return Ok(()) };
    let message = format!("member {holder:?} has taken over this instance");
    Err(Failure::new(ErrorCode::FencedInstance, message))
}
