//! `cargo sim`: runs simulated clusters seed by seed, until the seeds run out or one fails.

use std::{
    io::Write,
    num::NonZero,
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Parser;
use tidemark_sim::sim::{
    batch::{Batch, threads_or_default},
    coverage,
    figures::Figures,
    mutants::{
        self, MutantBuild,
        search::{Limits, Scenario, Search, Trial},
    },
    run::{Failed, Options, Outcome, RunKind, explain, keep_panics, replay, run},
    shape::Selection,
    trace::Verbosity,
};

/// With glibc's allocator, a run spends more than a tenth of its time on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates whole clusters with injected faults. Each seed runs in one thread.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo sim")]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
struct Args {
    /// Run one seed.
    #[arg(long, conflicts_with_all = ["seeds", "minutes"])]
    seed: Option<u64>,
    /// Run seeds from A to B (exclusive).
    #[arg(long, value_parser = parse_range, value_name = "A..B")]
    seeds: Option<(u64, u64)>,
    /// Run seeds for this many minutes, starting from a random seed unless --seeds gives the first.
    #[arg(long)]
    minutes: Option<f64>,
    /// Run only the seeds that have a bucket (every third seed).
    #[arg(long, conflicts_with = "seed")]
    bucket: bool,
    /// Run only the seeds that damage files of every kind (about four in ten seeds).
    #[arg(long, conflicts_with_all = ["seed", "mirror", "queues"])]
    damage: bool,
    /// Run only the seeds that have these features, and lack those with `no-`. For example,
    /// `transactions,power-loss,no-bucket`. An unknown name lists all features.
    #[arg(long, value_name = "FEATURES")]
    #[arg(conflicts_with_all = ["seed", "bucket", "damage", "mirror", "queues"])]
    with: Option<Selection>,
    /// Run two clusters, of which one mirrors the other and takes over.
    #[arg(long, conflicts_with = "bucket")]
    mirror: bool,
    /// Run share groups.
    #[arg(long, conflicts_with = "mirror")]
    queues: bool,
    /// Keep one fault, such as a hung disk or a partial network cut, and check that clients are served.
    #[arg(long, conflicts_with_all = ["mirror", "queues", "bucket", "damage", "with", "bugs"])]
    lasting: bool,
    /// Inject no faults, but change leaders in every planned way, and load the disks with bursts.
    #[arg(long, conflicts_with_all = ["mirror", "queues", "lasting", "bucket", "damage", "with", "bugs"])]
    planned: bool,
    /// How many simulated seconds each run injects faults before it heals them.
    #[arg(long, default_value_t = 60)]
    sim_seconds: u64,
    /// Print every event. Requires --seed.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Print only how the seed has ended, in one line that `--bugs` reads.
    #[arg(long, requires = "seed", hide = true)]
    verdict: bool,
    /// Mutation testing: build a copy of the source with the mutants in `tests/mutants/`, and run
    /// the seeds of each one's budget, or --seeds. Tests the named mutants, or all of them.
    #[arg(long, value_name = "NAME", num_args = 0..)]
    #[arg(conflicts_with_all = ["seed", "minutes", "bucket", "damage", "mirror", "queues"])]
    #[arg(conflicts_with_all = ["with", "sim_seconds"])]
    bugs: Option<Vec<String>>,
    /// Use this build of the simulator with the mutants, instead of making one.
    #[arg(long, requires = "bugs", value_name = "PROGRAM")]
    mutant_build: Option<PathBuf>,
    /// Fail unless every rare situation with a coverage mark has occurred. This needs hundreds of seeds.
    #[arg(long, conflicts_with_all = ["seed", "bucket", "damage", "with", "bugs"])]
    coverage: bool,
    /// Continue after a failure, and list all seeds that fail.
    #[arg(long)]
    keep_going: bool,
    /// How many seeds run in parallel. The default is one per processor.
    #[arg(long)]
    threads: Option<NonZero<usize>>,
    /// Fail a seed that runs for more than this many seconds of real time.
    #[arg(long, default_value_t = 120)]
    timeout_seconds: u32,
}

impl Args {
    fn selection(&self) -> Selection {
        let features = match (self.bucket, self.damage) {
            (false, false) => return self.with.clone().unwrap_or_default(),
            (true, false) => "bucket",
            (false, true) => "damage",
            (true, true) => "bucket,damage",
        };
        features.parse().expect("these features exist")
    }
}

fn parse_range(text: &str) -> Result<(u64, u64), String> {
    let (from, to) = text.split_once("..").ok_or("a range is written A..B")?;
    let number = |part: &str| part.parse::<u64>().map_err(|error| error.to_string());
    let (from, to) = (number(from)?, number(to)?);
    if from >= to {
        return Err("the range is empty".to_owned());
    }
    Ok((from, to))
}

/// The combined results of all seeds.
#[derive(Default)]
struct Total {
    seeds: u64,
    simulated_us: u64,
    figures: Figures,
    steps: Vec<u64>,
    failed: Vec<(u64, Failed)>,
}

impl Total {
    fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.simulated_us += outcome.simulated_us;
        self.figures.add(&outcome.figures);
        self.steps.push(outcome.figures.events);
        if let Some(failed) = &outcome.failed {
            self.failed.push((outcome.seed, failed.clone()));
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(named) = &args.bugs {
        return test_mutants(&args, named).unwrap_or_else(|error| {
            say_over(&format!("{error}\n"));
            ExitCode::FAILURE
        });
    }
    let verbosity = if args.trace { Verbosity::Print } else { Verbosity::Hash };
    let kind = match args {
        Args { mirror: true, .. } => RunKind::Mirror,
        Args { queues: true, .. } => RunKind::Queues,
        Args { lasting: true, .. } => RunKind::Lasting,
        Args { planned: true, .. } => RunKind::Planned,
        _ => RunKind::Random,
    };
    let options = Options { seconds: args.sim_seconds, verbosity, kind };
    keep_panics();
    if args.trace {
        // The brokers' own log lines are interleaved with the trace.
        let level = tracing_subscriber::filter::LevelFilter::DEBUG;
        tracing_subscriber::fmt().with_max_level(level).without_time().with_ansi(false).init();
    }
    let (from, end) = match (args.seed, args.seeds) {
        (Some(seed), _) => (seed, seed + 1),
        (None, Some(range)) if args.minutes.is_none() => range,
        (None, Some((from, _))) => (from, u64::MAX),
        (None, None) => (first_seed(), u64::MAX),
    };
    let is_endless = end == u64::MAX && args.minutes.is_none();
    let minutes = if is_endless { Some(1.0) } else { args.minutes };
    let began = Instant::now();
    let is_in_time = |_: &u64| minutes.is_none_or(|it| began.elapsed().as_secs_f64() < it * 60.0);
    let selection = args.selection();
    let seeds = (from..end).take_while(is_in_time).filter(|seed| selection.matches(*seed));
    let timeout = Duration::from_secs(args.timeout_seconds.into());
    let mut total = Total::default();
    for outcome in Batch::new(seeds, args.threads, timeout, move |seed| run(seed, &options)) {
        total.add(&outcome);
        if let Some(failed) = outcome.failed.as_ref().filter(|_| args.keep_going) {
            say_over(&format!("seed {}: {failed}\n", outcome.seed));
        }
        let (count, hours, failed) = (total.seeds, hours(total.simulated_us), total.failed.len());
        let elapsed = began.elapsed().as_secs();
        say_over(&format!(
            "{count} seeds, {hours:.2} simulated hours in {elapsed} s, {failed} failed"
        ));
        if outcome.failed.is_some() && !args.keep_going {
            break;
        }
    }
    conclude(&args, &options, &total, began.elapsed())
}

fn say_over(line: &str) {
    eprint!("\r{line}\x1b[K");
    std::io::stderr().flush().ok();
}

#[expect(clippy::cast_precision_loss, reason = "the value is only displayed")]
fn hours(us: u64) -> f64 {
    us as f64 / 3.6e9
}

fn conclude(args: &Args, options: &Options, total: &Total, took: Duration) -> ExitCode {
    say_over("");
    if total.seeds == 0 {
        println!("no seed has run, so nothing was checked; give more seeds or more time");
        return ExitCode::FAILURE;
    }
    if args.verdict {
        println!("{}", mutants::verdict(total.failed.first().map(|(_, failed)| failed)));
        return exit_code(total.failed.is_empty());
    }
    if let Some((seed, failed)) = total.failed.first()
        && !args.trace
    {
        println!("{}\n", explain(*seed, failed, options));
    }
    println!("{}", summary(total, took));
    for (seed, failed) in &total.failed {
        println!("seed {seed}: {failed}\n  {}", replay(*seed, options));
    }
    let missing =
        if args.coverage { coverage::missing(options, &total.figures) } else { Vec::new() };
    if !missing.is_empty() {
        println!("coverage marks that never occurred: {}", missing.join(", "));
    }
    exit_code(total.failed.is_empty() && missing.is_empty())
}

fn exit_code(has_passed: bool) -> ExitCode {
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn summary(total: &Total, took: Duration) -> String {
    let simulated = hours(total.simulated_us);
    let ratio = simulated * 3600.0 / took.as_secs_f64().max(0.001);
    let mut steps = total.steps.clone();
    steps.sort_unstable();
    let at = |per_cent: usize| {
        steps.get(steps.len().saturating_sub(1) * per_cent / 100).copied().unwrap_or(0)
    };
    let mut text = format!(
        "{} seeds, {simulated:.2} simulated hours in {:.0} s ({ratio:.0} times as fast as real time); \
         steps per seed: median {}, 95 % {}\n",
        total.seeds,
        took.as_secs_f64(),
        at(50),
        at(95)
    );
    let Figures { faults, happened, operations, checks, messages, .. } = &total.figures;
    let all = [
        ("faults", faults),
        ("happened", happened),
        ("operations", operations),
        ("checks", checks),
    ];
    for (name, counts) in all {
        let counts: Vec<_> = counts.iter().map(|(what, count)| format!("{what} {count}")).collect();
        text.extend([name, ": ", &counts.join(", "), "\n"]);
    }
    let count = |what| operations.get(what).copied().unwrap_or(0);
    let produced = count("produce ok") + count("produce failed") + count("produce unknown");
    let unknown = count("produce unknown") * 1000 / produced.max(1);
    format!("{text}{messages} messages; {unknown} of 1000 produce requests with an unknown outcome")
}

/// Succeeds if every mutant is detected, and every seed that has run is clean without a mutant.
fn test_mutants(args: &Args, named: &[String]) -> anyhow::Result<ExitCode> {
    let mut tested = mutants::table();
    if let Some(unknown) = named.iter().find(|name| tested.iter().all(|it| it.name != **name)) {
        anyhow::bail!(
            "there is no mutant {unknown:?}; see tests/mutants/expected.txt for the names"
        );
    }
    tested.retain(|mutant| named.is_empty() || named.contains(&mutant.name));
    let scenarios: Result<Vec<_>, _> = tested.iter().map(Scenario::of).collect();
    let scenarios = scenarios.map_err(anyhow::Error::msg)?;
    let build = match &args.mutant_build {
        Some(program) => MutantBuild::at(program.clone()),
        None => MutantBuild::make()?,
    };
    let threads = threads_or_default(args.threads);
    let search = Search::new(threads, |trial: Trial<'_>| build.run(trial, args.timeout_seconds));
    let (mut found, mut detections) = (0, build.detections());
    for (mutant, scenario) in tested.iter().zip(&scenarios) {
        let began = Instant::now();
        let seeds = args.seeds.map(|(from, end)| from..end);
        let limits = Limits { seeds, likely: detections.get(&mutant.name).copied() };
        let finding = search.find(mutant, scenario, limits);
        println!("{}: {finding} ({:.0} s)", mutant.name, began.elapsed().as_secs_f64());
        if let Some(seed) = finding.seed() {
            found += 1;
            detections.insert(mutant.name.clone(), seed);
            build.save_detections(&detections)?;
        }
    }
    let failed_controls = search.failed_controls();
    for (Trial { flag, seed, seconds, .. }, failure) in &failed_controls {
        let flag = flag.map_or(String::new(), |flag| format!(" {flag}"));
        let text = &failure.text;
        println!("seed {seed} with --sim-seconds {seconds}{flag} fails without a mutant: {text}");
    }
    println!("{found} of {} found", tested.len());
    Ok(exit_code(found == tested.len() && failed_controls.is_empty()))
}

/// A random first seed, so that successive runs explore different seeds.
fn first_seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0) >> 16
}
