"""Code that `protoc` generates: for the gRPC API from the file that a broker serves, and for the tests' own messages."""

import contextlib
import importlib
import os
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import grpc
import grpc_tools
from grpc_tools import protoc
from nodes import Nodes, basic

# Its fork handlers crash the child that is about to become a broker.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"


def generate(directory: Path, files: Mapping[str, str]) -> None:
    """Makes the modules of `.proto` files importable."""
    for name, text in files.items():
        (directory / name).write_text(text)
    includes = [f"-I{directory}", f"-I{Path(grpc_tools.__file__).parent / '_proto'}"]
    assert protoc.main(["protoc", *includes, f"--python_out={directory}", f"--grpc_python_out={directory}", *files]) == 0
    sys.path.insert(0, str(directory))
    importlib.invalidate_caches()


class Stubs:
    def __init__(self, channel: Any) -> None:
        self.pb: Any = importlib.import_module("tidemark_pb2")
        services = importlib.import_module("tidemark_pb2_grpc")
        self.records, self.topics = services.RecordsStub(channel), services.TopicsStub(channel)
        self.groups, self.queues = services.GroupsStub(channel), services.QueuesStub(channel)

    def write(self, topic: str, *values: bytes, **more: Any) -> Any:
        return self.pb.ProduceRequest(topic=topic, records=[self.pb.Record(value=it) for it in values], **more)


@contextlib.contextmanager
def connect(nodes: Nodes, node: int = 1, user: str = "") -> Iterator[Stubs]:
    if "tidemark_pb2" not in sys.modules:
        served = nodes.http("GET", "/v1/tidemark.proto", node=node, user=user).body
        generate(nodes.site.directory, {"tidemark.proto": served.decode()})
    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    if nodes.is_secured:
        credentials = grpc.ssl_channel_credentials(nodes.ca.read_bytes())
        if user:
            login = grpc.metadata_call_credentials(lambda _, done: done([("authorization", basic(user))], None))
            credentials = grpc.composite_channel_credentials(credentials, login)
        channel = grpc.secure_channel(nodes.address(node), credentials, options)
    else:
        channel = grpc.insecure_channel(nodes.address(node), options)
    with channel:
        yield Stubs(channel)
