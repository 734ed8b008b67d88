"""Runs scenarios for the audit log, with real brokers and clients. Prints `ok` at the end.

    PYTHONPATH=tests/python:tests/python/bucket:tests/python/gateway python3 tests/python/audit/audit_suite.py target/debug walk

It needs the packages of the gateway's scenarios. `cargo test audit::` installs and runs everything.
"""

from gateway_suite import run
from guarantees import busy_consumer, callers, cluster, corruption, disabled, late_event, protection, restarts, stalled_log
from walk import walk

if __name__ == "__main__":
    scenarios = (walk, callers, protection, busy_consumer, restarts, corruption, late_event, disabled, stalled_log, cluster)
    run({it.__name__: it for it in scenarios}, __doc__)
