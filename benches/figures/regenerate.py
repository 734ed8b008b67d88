#!/usr/bin/env python3
"""Measures one commit on this machine, and rewrites docs/figures.md and the README's Performance section.

Sections that are already measured for these binaries on this machine are kept, so the same command resumes a run.
With --only, the other sections of the page stay as they are, and need no saved results.
"""

import argparse
import fcntl
import resource
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "stock"))

from documents import figures_page, with_sections
from host import BenchmarkError, exit_on_signals
from launch import REPOSITORY, Launcher, await_idle
from plan import Section, plan
from provenance import check_all_mutants_tested, describe_origin, saved_mutants_run
from readme_section import updated_readme
from saved import FiguresError, Measurement, Origin, Runs, load_consistent
from section_texts import TEXTS, mutant_results, section_text

DIRECTORY = REPOSITORY / "target/figures"
PAGE = "docs/figures.md"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", type=Path, metavar="DIR", help="has tidemarkd and tidemark [a release build]")
    parser.add_argument("--benchmarks", type=Path, metavar="DIR", help="has the programs of benches/src/bin [a release build]")
    parser.add_argument("--system-tests", type=Path, metavar="FILE", help="the executable of the system tests [a debug build]")
    parser.add_argument("--mutants-log", type=Path, metavar="FILE", help="the output of `.ci/long mutants` [test the mutants]")
    parser.add_argument("--quick", action="store_true", help="run each section briefly, and write only to target/")
    parser.add_argument("--only", nargs="+", choices=list(TEXTS), help="measure and rewrite only these sections")
    parser.add_argument("--render", action="store_true", help="measure nothing, and write the pages from the saved results")
    return parser.parse_args()


def say(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)


def is_measured(results: Path, name: str, section: Section, origin: Origin) -> bool:
    saved = Measurement.load(results, name)
    if saved is None or saved.failure is not None or saved.origin != origin:
        return False
    # Mutants may come from a log, whose command is its own.
    return name == "mutants" or [it.command for it in saved.runs.values()] == [it.shown for it in section.commands.values()]


def accept(results: Path, name: str, origin: Origin, runs: Runs) -> None:
    """Saves the results, and shows them. They are kept even if they cannot be parsed, so that a corrected parser can use them."""
    if name == "mutants" and not origin.quick:
        check_all_mutants_tested(set(mutant_results(runs["mutants"])))
    Measurement(origin, time.strftime("%Y-%m-%d"), runs).save(results, name)
    try:
        print(section_text(name, runs), end="\n\n", flush=True)
    except FiguresError as error:
        say(f"{name}: {error}; repeat it with `--only {name}`")


def measure(options: argparse.Namespace, results: Path) -> None:
    """A section that fails does not keep the others from being measured."""
    launcher = Launcher(DIRECTORY)
    launcher.add_product(options.binaries)
    sections = plan(options.quick)
    standalone = all(sections[name].standalone for name in options.only or sections)
    origin = describe_origin(launcher.programs, options.quick, standalone)
    wanted = options.only or [name for name, section in sections.items() if not is_measured(results, name, section, origin)]
    if options.mutants_log:
        accept(results, "mutants", origin, {"mutants": saved_mutants_run(options.mutants_log, origin)})
        wanted = [name for name in wanted if name != "mutants"]
    commands = [command for name in wanted for command in sections[name].commands.values()]
    launcher.add_tools(commands, options.benchmarks, options.system_tests)
    for name in wanted:
        if not options.quick:
            await_idle()
        say(f"{name}: running; the logs are in {results}")
        began = time.monotonic()
        try:
            accept(results, name, origin, launcher.run(name, sections[name], results))
            say(f"{name}: done in {time.monotonic() - began:.0f} s")
        except FiguresError as error:
            Measurement(origin, time.strftime("%Y-%m-%d"), {}, str(error)).save(results, name)
            say(f"{name}: failed after {time.monotonic() - began:.0f} s: {error}")


def render(results: Path, quick: bool, only: list[str] | None = None) -> None:
    measurements = load_consistent(results, only or TEXTS)
    if not quick and any(each.origin.quick for each in measurements.values()):
        raise FiguresError(f"{results} holds the results of a quick run; run the command without --render")
    page = with_sections((REPOSITORY / PAGE).read_text(), measurements) if only else figures_page(measurements)
    readme = updated_readme((REPOSITORY / "README.md").read_text(), page)
    for path, text in {PAGE: page, "README.md": readme}.items():
        target = results / Path(path).name if quick else REPOSITORY / path
        target.write_text(text)
        say(f"wrote {target}")


def main() -> None:
    options = parse_options()
    exit_on_signals()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    results = DIRECTORY / ("quick" if options.quick else "results")
    results.mkdir(parents=True, exist_ok=True)
    with (DIRECTORY / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"error: another run is using {DIRECTORY}; wait for it")
        try:
            if not options.render:
                measure(options, results)
            render(results, options.quick, options.only)
        except (FiguresError, BenchmarkError, OSError) as error:
            sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
