"""The commands of each section. Their rounds and durations let a whole run finish in about 90 minutes on two cores."""

from dataclasses import dataclass

# The file that holds a command's JSON report, in its own scratch directory.
REPORT = "results.json"
JSON = f"--json {{scratch}}/{REPORT}"
PLACES = "--programs {programs} --dir {scratch}"
ONE_PROGRAM = "--tidemarkd {programs}/tidemarkd --dir {scratch}"
STOCK_PLACES = f"{ONE_PROGRAM} --output {{scratch}}"
RUST_TEST = "cargo test -p tidemark-tests --test"
SYSTEM_TEST = f"{RUST_TEST} system --"
RELEASE = "target/release"


@dataclass(frozen=True)
class Command:
    # A command line for the repository's root, as the page shows it.
    shown: str
    # Further arguments that only select input and output, with the placeholders {programs} and {scratch}.
    hidden: str = ""
    # Benchmark programs that it starts.
    helpers: tuple[str, ...] = ()


@dataclass(frozen=True)
class Section:
    commands: dict[str, Command]
    # Only for commands that measure no time.
    concurrent: bool = False
    # Whether it uses nothing of the checkout but benches/stock, and so can measure the programs of any commit.
    standalone: bool = False


def plan(quick: bool) -> dict[str, Section]:
    """The short sections come first, so that a mistake in the setup shows early."""

    def size(full: object, short: object) -> object:
        return short if quick else full

    rounds, faults = size(3, 1), size(100, 2)
    restart = f"{RELEASE}/restart --evict"
    pauses = f"{RELEASE}/pauses --only-kills --rounds {rounds} --clients"
    three_nodes = (
        f"benches/stock/run.py --clients java --partitions {size('12,1000', 12)} --caps none --repeats {size(3, 0)} "
        f"--disk-gib {size(16, 2)}"
    )
    return {
        "start-up": Section(
            {
                "start": Command(
                    f"TIDEMARK_BINARIES={RELEASE} PYTHONPATH=deploy/python/src "
                    f"python3 tests/python/packages/first_record.py --rounds {size(11, 1)}",
                    "--json",
                )
            }
        ),
        "recovery": Section(
            {
                "large": Command(f"{restart} --mib {size(4096, 16)} --kills {size(10, 1)} --kill-mib {size(128, 4)}", JSON),
                "small": Command(
                    f"{restart} --mib {size(256, 4)} --kills {rounds} --kill-mib {size(600, 4)} --partitions {size(500, 20)} "
                    "--batch-bytes 16384 --window 2",
                    JSON,
                ),
            }
        ),
        "throughput": Section(
            {
                "versus": Command(
                    f"{RELEASE}/versus --without-nats --rounds {size(5, 1)} --record-bytes 1024 --partitions 8 "
                    f"--round-mib {size(256, 8)} --flush-round-mib {size(64, 4)} --single-requests 0 --latency-seconds 0"
                    f"{size('', ' --warm-up-mib 0')}",
                    helpers=("floor",),
                ),
                "tls": Command(f"{RELEASE}/secured --rounds {rounds} --records {size(500_000, 20_000)} --clients 1"),
            }
        ),
        "scale": Section(
            {
                "partitions": Command(f"{RELEASE}/scale --partitions {size(10_000, 100)} --idle-seconds {size(1, 0)}", JSON),
                # The partition must be large enough to be read for two seconds.
                "connections": Command(
                    f"{RELEASE}/growth --rounds 1 --connections {size('1000,9000', '10,100')} --mib {size(8000, 4000)}"
                ),
            }
        ),
        "schemas": Section(
            {
                "schemas": Command(
                    "PYTHONPATH=tests/python/bucket:tests/python/gateway "
                    f"python3 benches/stock/schemas.py {RELEASE} --rounds {size(4, 1)} --mib {size(128, 4)}"
                )
            }
        ),
        "object-storage": Section(
            {
                "bucket": Command(
                    f"benches/stock/object_storage.py {size('file:///dev/shm', 'file://{scratch}')} --lag 5s "
                    f"--rate {size(10_000, 500)} --rounds {rounds} --seconds {size(8, 1)} --partitions {size(1000, 10)} "
                    f"--mib {size(256, 4)}",
                    PLACES,
                )
            }
        ),
        "mirrors": Section(
            {"mirror": Command(f"benches/stock/mirror.py --mib {size(512, 64)} --partitions {size(100, 10)}", PLACES)}
        ),
        "failover": Section(
            {
                "native": Command(f"{RELEASE}/failover --victims leader --kills {size(15, 1)}", JSON),
                "both": Command(f"benches/stock/with_kafka.py {pauses} {size('java,librdkafka', 'java')}", JSON),
                "tidemark": Command(f"{pauses} {size('librdkafka-tuned,franz-go', 'librdkafka-tuned')}", JSON),
            }
        ),
        "half-alive": Section(
            {"both": Command(f"benches/stock/half_alive.py --seconds {size(70, 5)}", PLACES)}, standalone=True
        ),
        "faults": Section(
            {
                "namespaces": Command(f"TIDEMARK_TEST_FAULTS={faults} {RUST_TEST} interop -- random_faults_between_nodes"),
                "proxies": Command(f"TIDEMARK_TEST_FAULTS={faults} {SYSTEM_TEST} random_faults_of_connections"),
                "transactions": Command(f"TIDEMARK_TEST_KILLS={size(50, 2)} {SYSTEM_TEST} exactly_once_whoever_is_killed"),
                "power": Command(
                    f"PYTHONPATH=tests/python/bucket python3 tests/python/faults/power_cut.py {RELEASE} ext4 "
                    f"--runs {size('control 3', 3)} --rounds {size(12, 1)}",
                    "--logs {programs}/failures",
                ),
            },
            concurrent=True,
        ),
        "one-broker": Section(
            {
                "one-broker": Command(
                    f"benches/stock/one_broker.py --records {size(700_000, 5000)} --rounds {rounds} "
                    f"--warm-up {size(120, 0)} --repeats {size(3, 0)}",
                    f"{ONE_PROGRAM} {JSON}",
                ),
                "limited": Command(
                    f"benches/stock/one_broker.py --mb-per-s 40 --records {size(350_000, 5000)} --rounds {rounds} "
                    f"--warm-up {size(120, 0)} --repeats {size(3, 0)}",
                    f"{ONE_PROGRAM} {JSON}",
                ),
            },
            standalone=True,
        ),
        "three-nodes": Section(
            {
                "fixed": Command(
                    f"{three_nodes} --systems kafka,tidemark --loads fixed --rate {size(5000, 500)} --rounds {size(2, 1)} "
                    f"--seconds {size(32, 3)} --warm-up {size(200, 0)}",
                    STOCK_PLACES,
                ),
                "peak": Command(
                    f"{three_nodes} --systems tidemark,stand-in --stand-in {RELEASE}/stand-in --loads peak --rounds {rounds} "
                    f"--seconds {size(5, 3)} --warm-up {size(30, 0)}",
                    STOCK_PLACES,
                ),
            }
        ),
        "links": Section(
            {"links": Command(f"benches/stock/links.py --rounds {rounds} --seconds {size(4, 1)}", f"{ONE_PROGRAM} {JSON}")},
            standalone=True,
        ),
        "stock": Section(
            {
                # The warm-up uses 100 partitions, so that case is the least likely to wake the JIT compilers, and comes first.
                "stock": Command(
                    "benches/stock/run.py --systems kafka,tidemark --loads fixed,peak --caps none "
                    f"--partitions {size('100,1000,12', 12)} --rounds {rounds} --seconds {size(12, 3)} "
                    f"--warm-up {size(200, 0)} --disk-gib {size(16, 2)}",
                    STOCK_PLACES,
                )
            }
        ),
        "mutants": Section({"mutants": Command(f"cargo sim --bugs{size('', ' no-elr')}")}),
    }
