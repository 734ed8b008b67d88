//! The input that the micro-benchmarks share.

pub mod load;
