"""A Kafka-compatible broker for tests.

with tidemark.start(nodes=3) as cluster:
    run_my_application(cluster.bootstrap_servers)
"""

from ._cluster import Cluster, Node, start
from ._error import TidemarkError

__all__ = ["Cluster", "Node", "TidemarkError", "start"]
