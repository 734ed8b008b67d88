//! Generated Avro schemas, judged by Apache Avro for Java. The suite `avro` of `.ci/long` runs it.

use std::{fs, path::Path, process::Command};

use tidemark_schema::{Format, Policy, Schema};

use crate::generate;

const PAIRS: u64 = 10_000;

#[test]
#[ignore = "needs Java and Maven"]
fn verdicts_and_stored_text_agree_with_java() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/java");
    let output = Path::new(env!("CARGO_TARGET_TMPDIR")).join("avro");
    let [classpath, questions, answers] = ["classpath", "in", "out"].map(|name| output.join(name));
    fs::create_dir_all(&output).unwrap();
    let pairs: Vec<_> =
        (0..PAIRS).map(|seed| generate::pair(seed).map(|it| it.to_string())).collect();
    let lines: Vec<_> = pairs.iter().map(|pair| pair.join("\t")).collect();
    fs::write(&questions, lines.join("\n")).unwrap();

    let mut maven = Command::new("mvn");
    maven.args(["--quiet", "--batch-mode", "dependency:build-classpath"]).current_dir(&sources);
    maven.arg(format!("-Doutput={}", output.display()));
    maven.arg(format!("-Dmdep.outputFile={}", classpath.display()));
    assert!(maven.status().unwrap().success());
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-cp", &fs::read_to_string(classpath).unwrap()]);
    assert!(
        java.arg(sources.join("Judge.java"))
            .args([&questions, &answers])
            .status()
            .unwrap()
            .success()
    );

    let answers = fs::read_to_string(answers).unwrap();
    assert_eq!(answers.lines().count(), pairs.len());
    for (pair, answer) in pairs.iter().zip(answers.lines()) {
        let [reader, writer] =
            pair.each_ref().map(|it| Schema::parse(Format::Avro, it, &[]).unwrap());
        let reasons = reader.reads(&writer, Policy::Strict);
        let verdict = if reasons.is_empty() { "COMPATIBLE" } else { "INCOMPATIBLE" };
        let verdict = if answer.starts_with("NONE") { "NONE" } else { verdict };
        assert_eq!([verdict, reader.text(), writer.text()].join("\t"), answer, "{reasons:?}");
    }
    for verdict in ["COMPATIBLE", "INCOMPATIBLE"] {
        let count = answers.lines().filter(|answer| answer.starts_with(verdict)).count();
        assert!(count > pairs.len() / 4, "only {count} pairs are {verdict}");
    }
}
