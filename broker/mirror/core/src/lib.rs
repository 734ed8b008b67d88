//! What a mirror decides, without I/O or clocks. `docs/design/mirroring.md` has the reasons.
//!
//! [`kafka`] encodes the requests to the source and decodes its responses. A [`PartitionCopy`] turns
//! one partition's responses into appends, and [`compare`] tells whether two logs agree. [`verdict`] judges
//! what inspections have found. The other modules decide what an adoption may do, whether a partition is
//! drained, where a share group starts, and which rights are missing.

pub mod adoption;
pub mod compare;
mod convert;
mod copy;
pub mod drain;
mod halt;
pub mod kafka;
pub mod rights;
pub mod shares;
mod tombstones;
pub mod verdict;

pub use self::{
    convert::{convert, has_old_format},
    copy::{Append, Audit, PartitionCopy, Standing, Witness, parse},
    halt::Halt,
    tombstones::DeletedKeys,
};
