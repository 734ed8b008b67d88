//! A user sees a schema only through a subject that it may read.

use std::fs;

use anyhow::{Result, ensure};
use tidemark_tests::{
    cli::Cli,
    http,
    rigs::secured::{administrator, config},
};

/// An Avro record with one field of this type.
fn record(name: &str, field_type: &str) -> String {
    format!(
        r#"{{"type":"record","name":"{name}","fields":[{{"name":"it","type":"{field_type}"}}]}}"#
    )
}

#[test]
fn a_schema_is_visible_through_its_subjects_and_those_that_refer_to_it() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = config(&dir)?.start()?;
    let admin = administrator(&broker, &dir);
    admin.done(&["user", "grant", "ANONYMOUS", "--allow", "describe topic orders"]);
    let register = |subject: &str, schema: &str, references: &[&str]| -> Result<()> {
        let file = dir.path().join("schema.avsc");
        fs::write(&file, schema)?;
        let file = file.display().to_string();
        admin.done(&[&["schema", "register", subject, &file], references].concat());
        Ok(())
    };
    // They get the ids 1 to 4.
    register("salaries-value", &record("Salary", "long"), &[])?;
    register("rates-value", &record("Rate", "long"), &[])?;
    register("prices-value", &record("Price", "Rate"), &["-r", "Rate=rates-value"])?;
    register("Shared", &record("Shared", "long"), &[])?;

    let user = Cli::new(&broker);
    let get = |path: String| http::get(broker.address().parse()?, &path);
    let visible = || -> Result<Vec<u32>> {
        let mut visible = Vec::new();
        for id in 1..=4 {
            let is_shown = user.run(&["schema", "show", "--id", &id.to_string()]).is_done();
            for route in ["", "/schema", "/subjects", "/versions"] {
                let status = get(format!("/schemas/ids/{id}{route}"))?.status;
                ensure!(status == if is_shown { 200 } else { 404 }, "{id}{route}: {status}");
            }
            visible.extend(is_shown.then_some(id));
        }
        Ok(visible)
    };
    assert_eq!(visible()?, [4]);
    let listed = get("/schemas".to_owned())?.body;
    ensure!(listed.contains("Shared") && !listed.contains("Salary"), "{listed}");
    let [hidden, missing] = [1, 9].map(|id| get(format!("/schemas/ids/{id}")));
    assert_eq!(hidden?.body, missing?.body.replace('9', "1"));

    register("orders-value", &record("Order", "Price"), &["-r", "Price=prices-value"])?;
    assert_eq!(visible()?, [2, 3, 4]);
    register("orders-key", &record("Salary", "long"), &[])?;
    assert_eq!(visible()?, [1, 2, 3, 4]);

    admin.done(&["user", "grant", "ANONYMOUS", "--allow", "describe topic rates"]);
    admin.done(&["user", "revoke", "ANONYMOUS", "--allow", "describe topic orders"]);
    assert_eq!(visible()?, [2, 4]);
    Ok(())
}
