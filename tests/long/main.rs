//! The tests of scale and of long loads, which would make the gate too slow.
//!
//! `.ci/long system` runs them on a release build, and installs what they need.

mod many_topics;
mod object_stores;
mod overload;
mod placement;
mod scale;
