//! Access to the files of this repository. The checks themselves are in `tests/tidy/tests/`.

pub mod mutants;
pub mod repository;
