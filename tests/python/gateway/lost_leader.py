"""Requests go round-robin to three secured nodes while leaders are killed."""

import contextlib
import functools
import http.client
import itertools
import json
import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import stubs
from nodes import Nodes, Site, events
from processes import PATIENCE_S, wait_until

USER = "shop"
BROKEN = (OSError, http.client.HTTPException, grpc.RpcError)
RETRIABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.ABORTED)
# Between attempts, and between writes, so that the load leaves CPU time to the nodes.
PAUSE_S = 0.03


class Load:
    def __init__(self, nodes: Nodes) -> None:
        self.nodes, self.is_writing, self.is_reading = nodes, True, True
        self.written: dict[str, list[str]] = {"http": [], "grpc": [], "schemas": []}
        self.read: dict[str, list[str]] = {"events": [], "subscription": [], "group": [], "queue": []}
        self.turns, self.lock = itertools.cycle(nodes.ports), threading.Lock()

    def retry(self, attempt: Callable[[int], Any]) -> Any:
        """Returns the first result that is not `None`."""
        while self.is_reading:
            time.sleep(PAUSE_S)
            with self.lock:
                node = next(self.turns)
            try:
                if (result := attempt(node)) is not None:
                    return result
            except BROKEN as error:
                assert not isinstance(error, grpc.RpcError) or error.code() in RETRIABLE, error
        return None

    def request(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        def attempt(node: int) -> Any:
            reply = self.nodes.http(method, path, body, node, USER, **headers)
            return None if reply.status >= 500 else reply.json()

        return self.retry(attempt)

    def write(self, kind: str, send: Callable[[str], Any]) -> None:
        """Sends everything twice, as after a lost response."""
        while self.is_writing:
            value = f"{kind}-{len(self.written[kind])}"
            first, second = send(value), send(value)
            assert first == second, f"{value}: {first} and then {second}"
            self.written[kind].append(value)

    def post(self, value: str) -> Any:
        return self.request("POST", "/v1/topics/orders", value.encode(), idempotency_key=value)

    def produce(self, value: str) -> Any:
        def attempt(node: int) -> Any:
            with stubs.connect(self.nodes, node, USER) as api:
                return api.records.Produce(api.write("orders", value.encode(), idempotency_key=value))

        return self.retry(attempt)

    def register(self, value: str) -> Any:
        body = {"schema": json.dumps({"type": "enum", "name": "E", "symbols": ["A"], "doc": value}, separators=(",", ":"))}
        id = self.request("POST", "/subjects/orders-value/versions", body)["id"]
        assert value in self.request("GET", f"/schemas/ids/{id}")["schema"]
        return id

    def follow_events(self) -> None:
        headers = {"accept": "text/event-stream"}

        def attempt(node: int) -> None:
            with self.nodes.open("GET", "/v1/topics/orders/records", None, node, USER, **headers) as response:
                for event in itertools.islice(events(response), 20) if response.status < 500 else []:
                    headers.update({"last_event_id": event["id"]} if "id" in event else {})
                    self.read["events"] += [] if "event" in event else [json.loads(event["data"])["value"]]

        self.retry(attempt)

    def subscribe(self) -> None:
        cursor = [""]

        def attempt(node: int) -> None:
            with stubs.connect(self.nodes, node, USER) as api:
                request = api.pb.SubscribeRequest(topics=["orders"], cursor=cursor[0])
                for event in itertools.islice(api.records.Subscribe(request), 20):
                    cursor[0] = event.records.cursor or event.keep_alive.cursor
                    self.read["subscription"] += [it.value.decode() for it in event.records.records]

        self.retry(attempt)

    def consume(self) -> None:
        def attempt(node: int) -> None:
            requests: queue.Queue[Any] = queue.Queue()
            with stubs.connect(self.nodes, node, USER) as api, contextlib.ExitStack() as stack:
                stack.callback(requests.put, None)
                requests.put(api.pb.ConsumeRequest(start=api.pb.SubscribeRequest(topics=["orders"], group=USER, instance="a")))
                for event in api.records.Consume(iter(requests.get, None)):
                    self.read["group"] += [it.value.decode() for it in event.records.records]
                    if event.HasField("records"):
                        requests.put(api.pb.ConsumeRequest(ack=event.records.cursor))

        self.retry(attempt)

    def work(self) -> None:
        """Receives over gRPC, and acknowledges over HTTP at another node."""

        def receive(node: int) -> Any:
            with stubs.connect(self.nodes, node, USER) as api:
                request = api.pb.ReceiveRequest(group="jobs", topic="orders", max_records=20, wait_ms=500, lock_ms=5000)
                return list(api.queues.Receive(request).jobs) or None

        def accept(jobs: Any, node: int) -> bool:
            reply = self.nodes.http("POST", "/v1/queues/jobs/acknowledge", {"receipts": [it.receipt for it in jobs]}, node, USER)
            assert reply.status in (200, 409, 503, 504), reply.body
            return reply.status == 200

        accepted: set[str] = set()
        while jobs := self.retry(receive):
            values = [it.record.value.decode() for it in jobs]
            assert accepted.isdisjoint(values), "delivered after a confirmed accept"
            self.read["queue"] += values
            accepted.update(values if self.retry(functools.partial(accept, jobs)) else [])


def failover(site: Site) -> None:
    with site.nodes("failover", 3, is_secured=True, group_session_timeout="6s") as nodes, ThreadPoolExecutor(7) as pool:
        nodes.create_topic("orders", partitions=3)
        nodes.create_user(USER, "--produce", "orders", "--consume", "orders", "--group", USER, "--group", "jobs")
        with stubs.connect(nodes, user=USER):
            load = Load(nodes)
        sends = {"http": load.post, "grpc": load.produce, "schemas": load.register}
        writers = [pool.submit(load.write, kind, send) for kind, send in sends.items()]
        readers = [pool.submit(it) for it in (load.follow_events, load.subscribe, load.consume, load.work)]

        def until(what: str, condition: Callable[[], bool]) -> None:
            wait_until(what, lambda: any(it.result() for it in writers + readers if it.done()) or condition())

        def progress() -> None:
            goals = [(it, len(it) + 5) for it in [*load.written.values(), *load.read.values()]]
            until("writers and readers to go on", lambda: all(len(it) >= goal for it, goal in goals))

        try:
            for topic in ("orders", "__tidemark_registry"):
                progress()
                leader = nodes.leader(topic)
                nodes.kill(leader)
                progress()
                nodes.start(leader)
            load.is_writing = False
            for writer in writers:
                writer.result(PATIENCE_S)
            written = sorted(load.written["http"] + load.written["grpc"])
            assert sorted(nodes.cli("consume", "orders", "-e").split()) == written
            until("the readers", lambda: all(set(it) == set(written) for it in load.read.values()))
            assert sorted(load.read["events"]) == sorted(load.read["subscription"]) == written
            versions = nodes.http("GET", "/subjects/orders-value/versions", user=USER).json()
            assert len(versions) == len(load.written["schemas"])
            nodes.kill(2, 3)
            for path in ("/schemas/ids/999", "/subjects/orders-key/versions/latest"):
                assert nodes.http("GET", path, user=USER).status == 500, "an unavailable registry must not deny a schema"
        finally:
            load.is_writing = load.is_reading = False
            nodes.kill(*nodes.processes)
