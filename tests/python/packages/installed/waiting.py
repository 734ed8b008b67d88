"""A test that waits with a paused cluster until the suite kills its runner."""

import os
import time
from pathlib import Path

from tidemark import Cluster


def test_waits(tidemark_cluster: Cluster) -> None:
    tidemark_cluster.cli("topic", "create", "orders")
    for node in tidemark_cluster.nodes:
        tidemark_cluster.pause(node)
    Path(os.environ["READY_DIR"], str(os.getpid())).touch()
    time.sleep(600)
    raise AssertionError("the runner was not killed")
