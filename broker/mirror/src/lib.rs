//! What a mirror decides, without I/O or clocks. `docs/design/mirroring.md` has the reasons.
//!
//! [`kafka`] encodes the requests to the source and decodes its responses. A [`PartitionCopy`] turns
//! one partition's responses into appends, and [`compare`] tells whether two logs agree.

pub mod compare;
mod copy;
pub mod kafka;

pub use self::copy::{Append, Halt, PartitionCopy, Standing, parse};
