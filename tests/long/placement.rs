//! Continuous balancing under load.

use anyhow::Result;
use tidemark_tests::rigs::scripts::run_placement_suite;

#[test]
fn a_fourth_broker_fills_by_itself_under_load() -> Result<()> {
    run_placement_suite(&["new_broker"])
}
