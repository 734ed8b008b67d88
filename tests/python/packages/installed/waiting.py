"""A test that waits with a cluster until the suite kills its runner."""

import os
import time
from pathlib import Path

from tidemark import Cluster


def test_waits(tidemark_cluster: Cluster) -> None:
    tidemark_cluster.cli("topic", "create", "orders")
    Path(os.environ["READY_DIR"], str(os.getpid())).touch()
    time.sleep(600)
    raise AssertionError("the runner was not killed")
