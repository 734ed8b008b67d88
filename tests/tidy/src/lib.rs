//! What the tests of several crates share: access to the files of this repository. The checks of the
//! source are in `tests/tidy/tests/`.

pub mod manual;
pub mod mutants;
pub mod repository;
