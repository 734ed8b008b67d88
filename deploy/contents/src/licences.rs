//! Collects the licences of everything linked into the binaries. Most require their text to be
//! distributed with the software.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

const PROGRAMS: &[&str] = &["tidemark-broker", "tidemark-cli"];
/// How the names of files with licences begin, in small letters.
const LICENCE_FILES: &[&str] =
    &["license", "licence", "copying", "copyright", "notice", "unlicense"];

/// Lists every dependency with its licence, and then each text once, with the packages that it belongs to.
pub(crate) fn of_dependencies() -> Result<String> {
    let metadata = metadata()?;
    let packages: BTreeMap<&str, &Value> = entries(&metadata["packages"], "id").collect();
    let mut list = Vec::new();
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for id in linked(&metadata, &packages)? {
        let package = packages[id];
        // Our own packages have no source.
        if package["source"].is_null() {
            continue;
        }
        let text = |key: &str| package[key].as_str().unwrap_or("unknown");
        let name = format!("{} {}", text("name"), text("version"));
        list.push(format!("{name}: {}\n", text("license")));
        let folder =
            Path::new(text("manifest_path")).parent().context("manifests are in folders")?;
        for file in fs::read_dir(folder)? {
            let file = file?;
            let file_name = file.file_name().to_string_lossy().to_lowercase();
            if LICENCE_FILES.iter().any(|begin| file_name.starts_with(begin))
                && file.path().is_file()
            {
                let content = fs::read(file.path())?;
                let content = String::from_utf8_lossy(&content).trim().to_owned();
                texts.entry(content).or_default().push(name.clone());
            }
        }
    }
    let texts = texts
        .iter()
        .map(|(text, of)| format!("\n{}\n{}\n\n{text}\n", "-".repeat(80), of.join(", ")));
    Ok(format!(
        "Packages in tidemarkd and tidemark, and their licences\n\n{}{}",
        list.concat(),
        texts.collect::<String>()
    ))
}

fn metadata() -> Result<Value> {
    let platform = format!("{}-unknown-linux-gnu", env::consts::ARCH);
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let arguments =
        ["metadata", "--locked", "--format-version", "1", "--filter-platform", &platform];
    let output = Command::new(cargo).args(arguments).output().context("cannot run cargo")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The ids of all packages that the programs need when they run, not only when they are built or tested; by name.
fn linked<'a>(
    metadata: &'a Value,
    packages: &BTreeMap<&'a str, &Value>,
) -> Result<BTreeSet<&'a str>> {
    let nodes: BTreeMap<&str, &Value> = entries(&metadata["resolve"]["nodes"], "id").collect();
    let is_program = |id: &&str| PROGRAMS.iter().any(|name| packages[id]["name"] == *name);
    let mut next: Vec<&str> = packages.keys().copied().filter(is_program).collect();
    ensure!(next.len() == PROGRAMS.len(), "the programs' packages have other names");
    let mut found = BTreeSet::new();
    while let Some(id) = next.pop() {
        if !found.insert(id) {
            continue;
        }
        let dependencies = nodes.get(id).context("every package is resolved")?;
        for (id, dependency) in entries(&dependencies["deps"], "pkg") {
            let mut kinds = dependency["dep_kinds"].as_array().into_iter().flatten();
            if kinds.any(|kind| kind["kind"].is_null()) {
                next.push(id);
            }
        }
    }
    Ok(found)
}

/// The objects of a list, by one of their texts.
fn entries<'a>(list: &'a Value, key: &'a str) -> impl Iterator<Item = (&'a str, &'a Value)> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(move |entry| Some((entry[key].as_str()?, entry)))
}
