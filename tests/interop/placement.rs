//! Leaders by rack.
//!
//! The scenarios are in `tests/python/placement`.

use anyhow::Result;
use tidemark_tests::rigs::scripts::run_placement_suite;

#[test]
fn leaders_leave_a_preferred_rack_that_is_down_and_return() -> Result<()> {
    run_placement_suite(&["preferred_rack"])
}

#[test]
fn a_restore_keeps_the_preferred_racks_only_if_one_exists() -> Result<()> {
    run_placement_suite(&["restored"])
}
