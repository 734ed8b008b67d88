//! Generates the files that packages ship alongside the binaries: `tidemark-contents DIR` fills
//! `DIR/share` with manual pages, shell completions and licences. `deploy/packages.sh` runs it.

mod licences;

use std::{env, fs, path::Path};

use anyhow::{Context as _, Result};
use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;

fn main() -> Result<()> {
    let root = env::args_os().nth(1).context("usage: tidemark-contents DIR")?;
    let share = Path::new(&root).join("share");
    let documents = share.join("doc/tidemark");
    fs::create_dir_all(&documents)?;
    fs::write(documents.join("THIRD-PARTY"), licences::of_dependencies()?)?;
    write_manual(&share.join("man"))?;
    write_completions(&share)
}

/// A page for the broker, and one for each verb of the command line.
fn write_manual(dir: &Path) -> Result<()> {
    let (programs, daemons) = (dir.join("man1"), dir.join("man8"));
    fs::create_dir_all(&programs)?;
    fs::create_dir_all(&daemons)?;
    clap_mangen::generate_to(tidemark_cli::command(), &programs)?;
    let mut page = Vec::new();
    Man::new(tidemark_broker::command_line::command()).section("8").render(&mut page)?;
    fs::write(daemons.join("tidemarkd.8"), page)?;
    Ok(())
}

/// Each shell's file, where that shell looks for it.
fn write_completions(share: &Path) -> Result<()> {
    let places = [
        (Shell::Bash, "bash-completion/completions", "", ""),
        (Shell::Zsh, "zsh/site-functions", "_", ""),
        (Shell::Fish, "fish/vendor_completions.d", "", ".fish"),
    ];
    for (shell, place, before, after) in places {
        let dir = share.join(place);
        fs::create_dir_all(&dir)?;
        let path = |program: &str| dir.join(format!("{before}{program}{after}"));
        fs::write(path("tidemark"), tidemark_cli::completion_script(shell)?)?;
        fs::write(
            path("tidemarkd"),
            static_script(shell, tidemark_broker::command_line::command()),
        )?;
    }
    Ok(())
}

fn static_script(shell: Shell, mut command: Command) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "tidemarkd", &mut script);
    script
}
