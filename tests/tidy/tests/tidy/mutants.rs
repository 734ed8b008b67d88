//! The table of mutants agrees with the patches and with the simulator's oracles.

use tidemark_tidy::{
    mutants::{TABLE, names, table},
    repository::{read, root, tracked_in},
};

#[test]
fn the_table_and_the_patches_name_the_same_mutants() {
    let mut unlisted = names();
    for mutant in table() {
        let name = mutant.name;
        assert!(unlisted.remove(&name), "{TABLE}: {name} is in no patch, or is listed twice");
    }
    assert!(unlisted.is_empty(), "{TABLE}: add a row for each of {unlisted:?}");
}

#[test]
fn the_simulator_can_report_every_expected_failure() {
    let source: String = tracked_in("tests/sim/src/", ".rs").iter().map(|it| read(it)).collect();
    for mutant in table() {
        for kind in &mutant.expected {
            let exists = match kind.strip_prefix("panic:") {
                Some(file) => root().join(file).is_file(),
                None => kind != "hang" && source.contains(&format!("\"{kind}\"")),
            };
            assert!(exists, "{TABLE}: {kind} is neither a property nor a panic in a file");
        }
    }
}
