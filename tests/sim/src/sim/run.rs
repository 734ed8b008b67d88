//! Runs one seed from start to finish, and reports the result.

use std::{
    backtrace::Backtrace,
    cell::RefCell,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use super::{
    bucket::has_bucket,
    core::SECOND,
    figures::Figures,
    heal::RunError,
    mutants::replay_prefix,
    shape::Shape,
    timers::Timers,
    trace::{Trace, Verbosity},
    world::World,
};

/// How many lines of the trace a failure shows.
const LINES_MAX: usize = 400;

/// The options of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How many simulated seconds faults are injected before they are healed. In runs below 60 s,
    /// faults come at a higher rate.
    pub seconds: u64,
    pub verbosity: Verbosity,
    pub kind: RunKind,
}

impl Default for Options {
    fn default() -> Self {
        Self { seconds: 60, verbosity: Verbosity::Hash, kind: RunKind::Random }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunKind {
    /// Random faults in one cluster.
    Random,
    /// Two clusters, of which one mirrors the other.
    Mirror,
    /// Share groups, on one cluster.
    Queues,
    /// One fault that lasts, in place of random ones.
    Lasting,
    /// Planned changes and bursts, without faults.
    Planned,
}

/// How a run failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failed {
    RunError(RunError),
    /// Something in the cluster, or in the simulator, panicked.
    Panic {
        text: String,
        backtrace: String,
    },
    /// The run had not ended after this much real time.
    Hung(Duration),
}

impl Failed {
    /// The violated property, `panic:` and the file that panicked, or `hang`.
    pub fn kind(&self) -> String {
        match self {
            Self::RunError(RunError::Safety(violation) | RunError::Liveness(violation)) => {
                violation.property.to_owned()
            }
            Self::Panic { text, .. } => {
                let place = text.trim_start_matches("panicked at ");
                format!("panic:{}", place.split([':', ' ']).next().unwrap_or_default())
            }
            Self::Hung(_) => "hang".to_owned(),
        }
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RunError(RunError::Safety(violation)) => {
                write!(out, "SAFETY VIOLATION {violation}")
            }
            Self::RunError(RunError::Liveness(violation)) => {
                write!(out, "LIVENESS FAILURE {violation}")
            }
            Self::Panic { text, .. } => write!(out, "PANIC {text}"),
            Self::Hung(after) => {
                write!(
                    out,
                    "HANG still running after {after:?}: a loop never waits, or time does not advance"
                )
            }
        }
    }
}

/// The result of a seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    pub failed: Option<Failed>,
    pub figures: Figures,
    /// The simulated duration of the run.
    pub simulated_us: u64,
    /// The hash of the trace, which is equal for identical runs.
    pub trace_hash: u64,
    pub shape: Option<Shape>,
    /// The last lines of the trace, if the verbosity keeps them.
    pub lines: Vec<String>,
}

impl Outcome {
    /// The outcome of a seed that hung, or panicked before its world was created.
    pub(super) fn unfinished(seed: u64, failed: Failed) -> Self {
        let (failed, figures, lines) = (Some(failed), Figures::default(), Vec::new());
        Self { seed, failed, figures, simulated_us: 0, trace_hash: 0, shape: None, lines }
    }
}

thread_local! {
    /// The message and backtrace of this thread's last panic. The backtrace is captured only if
    /// `RUST_BACKTRACE` is set.
    static LAST_PANIC: RefCell<(String, String)> =
        const { RefCell::new((String::new(), String::new())) };
}

/// Installs a panic hook that stores panics instead of printing them, so that they are reported
/// with their seed.
pub fn keep_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let told = (panic.to_string().replace('\n', " "), Backtrace::capture().to_string());
        LAST_PANIC.with(|last| *last.borrow_mut() = told);
    }));
}

/// Calls `live`, and returns its violation or panic, if any.
pub(super) fn caught(live: impl FnOnce() -> Result<(), RunError>) -> Option<Failed> {
    match catch_unwind(AssertUnwindSafe(live)) {
        Ok(Ok(())) => None,
        Ok(Err(wrong)) => Some(Failed::RunError(wrong)),
        Err(_panic) => {
            let (text, backtrace) = LAST_PANIC.with(RefCell::take);
            Some(Failed::Panic { text, backtrace })
        }
    }
}

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let timers = Timers::default();
    let runtime = timers.handle();
    let _entered = runtime.enter();
    if options.kind == RunKind::Mirror {
        return super::mirroring::run(seed, options, timers);
    }
    if options.kind == RunKind::Queues {
        return super::queues::run(seed, options, timers);
    }
    let mut world = None;
    let failed = caught(|| {
        let trace = Trace::new(options.verbosity);
        if options.kind == RunKind::Planned {
            return world
                .insert(World::for_planned_changes(seed, trace, timers))
                .run_planned(options.seconds);
        }
        if options.kind == RunKind::Lasting {
            return world
                .insert(World::for_lasting_faults(seed, trace, timers))
                .run_lasting(options.seconds);
        }
        let world = world.insert(World::new(seed, options.seconds, trace, timers));
        world.run_scripted(options.seconds * SECOND)?;
        world.heal()?;
        if has_bucket(seed) {
            world.end_with_bucket(options.seconds)
        } else if let [only] = world.shape.nodes[..] {
            world.damage_last_copy(only)
        } else {
            world.lose_quorum().map(drop)
        }
    });
    let Some(mut world) = world else {
        return Outcome::unfinished(seed, failed.expect("only a panic leaves no world"));
    };
    for node in world.nodes.values_mut() {
        node.count_faults(&mut world.core);
    }
    world.count_store_faults();
    Outcome {
        seed,
        failed,
        simulated_us: world.core.now_us(),
        trace_hash: world.core.trace.hash(),
        lines: world.core.trace.latest().map(str::to_owned).collect(),
        figures: world.core.figures.clone(),
        shape: Some(world.shape),
    }
}

/// Runs a failed seed again, and returns a report with the end of its trace, the failure, and the
/// command that replays it. A seed that hung is not run again.
pub fn explain(seed: u64, failed: &Failed, options: &Options) -> String {
    if matches!(failed, Failed::Hung(_)) {
        return format!("{failed}\nreplay: {} --trace", replay(seed, options));
    }
    let verbosity = Verbosity::Latest(LINES_MAX);
    let outcome = run(seed, &Options { verbosity, ..*options });
    let failure = match outcome.failed {
        None => "it did not fail again".to_owned(),
        Some(Failed::Panic { text, backtrace }) => format!("{backtrace}\nPANIC {text}"),
        Some(wrong) => wrong.to_string(),
    };
    let lines = outcome.lines.join("\n");
    let shape = outcome.shape.map_or(String::new(), |shape| format!("{shape:?}"));
    format!("{lines}\n{shape}\n{failure}\nreplay: {}", replay(seed, options))
}

/// The command that replays a seed.
pub fn replay(seed: u64, options: &Options) -> String {
    let bug = replay_prefix();
    let flag = match options.kind {
        RunKind::Random => "",
        RunKind::Mirror => " --mirror",
        RunKind::Queues => " --queues",
        RunKind::Lasting => " --lasting",
        RunKind::Planned => " --planned",
    };
    format!("{bug}cargo sim{flag} --seed {seed} --sim-seconds {}", options.seconds)
}
