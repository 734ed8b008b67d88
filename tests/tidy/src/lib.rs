//! What the tests of several crates share: access to the files of this repository, and the rule for
//! tests that need root. The checks of the source are in `tests/tidy/tests/`.

pub mod mutants;
pub mod privileges;
pub mod repository;
