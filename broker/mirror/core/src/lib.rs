//! What a mirror decides, without I/O or clocks. `docs/design/mirroring.md` has the reasons.
//!
//! [`kafka`] encodes the requests to the source and decodes its responses. A [`PartitionCopy`] turns
//! one partition's responses into appends, and [`compare`] tells whether two logs agree. The hidden modules
//! decide whether a partition is drained, where a share group starts, and which rights are missing.

pub mod compare;
mod compat;
mod convert;
mod copy;
#[doc(hidden)]
pub mod drain;
mod halt;
pub mod kafka;
#[doc(hidden)]
pub mod rights;
#[doc(hidden)]
pub mod shares;
mod tombstones;

#[doc(hidden)]
pub use self::{
    convert::{convert, has_old_format},
    copy::{Audit, Witness},
    tombstones::DeletedKeys,
};
pub use self::{
    copy::{Append, PartitionCopy, Standing, parse},
    halt::Halt,
};
