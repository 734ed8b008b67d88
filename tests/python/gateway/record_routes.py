"""The HTTP and gRPC API on one node, with curl and grpcio, in plaintext and with TLS."""

import itertools
import json
import queue
import re
import subprocess
from pathlib import Path
from typing import Any

import grpc
import jsonschema
import stubs
from nodes import PASSWORD, Nodes, Site, basic, events
from processes import PATIENCE_S, environment

README = Path(__file__).resolve().parents[3] / "README.md"


class Described:
    """Checks each exchange against the OpenAPI description."""

    def __init__(self, nodes: Nodes, user: str) -> None:
        self.nodes, self.user, self.spec = nodes, user, nodes.http("GET", "/v1/openapi.json", user=user).json()
        self.unused = {it["operationId"] for path in self.spec["paths"].values() for it in path.values() if isinstance(it, dict)}
        for schema in self.spec["components"]["schemas"].values():
            schema["additionalProperties"] = False

    def check(self, value: Any, content: Any) -> None:
        schema = {**content["application/json"]["schema"], "components": self.spec["components"]}
        jsonschema.Draft202012Validator(schema).validate(value)

    def call(self, request: str, body: Any = None, status: int = 200, **headers: str) -> Any:
        method, target = request.split()
        reply = self.nodes.http(method, target, body, 1, self.user, **headers).json(status)
        path = next(it for it in self.spec["paths"] if re.fullmatch(re.sub("{.*}", "[^/]+", it), target.partition("?")[0]))
        operation = self.spec["paths"][path][method.lower()]
        self.check(reply, operation["responses"].get(str(status), self.spec["components"]["responses"]["Error"])["content"])
        if status < 300:
            self.unused.discard(operation["operationId"])
            named = {it.get("name") or it["$ref"].rpartition("/")[2] for it in operation.get("parameters", [])}
            assert set(re.findall(r"[?&](\w+)=", target)) <= named, target
            if not isinstance(body, bytes | None):
                self.check(body, operation["requestBody"]["content"])
        return reply


def work_off(api: Described) -> None:
    """Reads the six records of `web` as a queue."""

    def receive(count: int) -> list[Any]:
        return list(api.call("POST /v1/queues/jobs/receive", {"topic": "web", "max_records": count, "wait_ms": 30_000})["jobs"])

    acknowledge, (first,) = "POST /v1/queues/jobs/acknowledge", receive(1)
    assert (first["record"]["offset"], first["delivery_count"]) == (0, 1)
    api.call(acknowledge, {"receipts": [first["receipt"]], "outcome": "renew"})
    api.call(acknowledge, {"receipts": [first["receipt"]], "outcome": "release"})
    api.call(acknowledge, {"receipts": ["nonsense"]}, 400)
    jobs: list[Any] = []
    while len(jobs) < 6:
        jobs += receive(10)
    assert sorted((it["record"]["offset"], it["delivery_count"]) for it in jobs) == [(0, 2), *((n, 1) for n in range(1, 6))]
    results = api.call(acknowledge, {"receipts": [first["receipt"], *(it["receipt"] for it in jobs)]}, 409)["results"]
    assert results == [{"error": "InvalidRecordState"}] + 6 * [{}], results
    assert api.call("POST /v1/queues/jobs/receive", {"topic": "web"}) == {"jobs": []}


def over_http(nodes: Nodes, user: str) -> None:
    api, records = Described(nodes, user), "/v1/topics/web/records"
    assert api.call("POST /v1/topics/web", b"x", 404)["code"] == "UnknownTopicOrPartition"
    api.call("POST /v1/topics", {"name": "web", "partition_count": 1}, 201)
    api.call("POST /v1/topics", {"name": "web"}, 409)
    hook = "POST /v1/topics/web?key_header=x-repo&keep_headers=x-signature&idempotency_header=x-delivery"
    for _ in range(2):
        assert api.call(hook, b"\xff ", x_repo="r", x_signature="s", x_delivery="1") == {"partition": 0, "offset": 0}
    api.call("POST /v1/topics/web?keep_headers=Authorization", b"x", 400)
    written = api.call(f"POST {records}", [{"key": "k", "value": {"a": 1}, "timestamp_ms": 5}, {"value": None}])
    assert [it["offset"] for it in written["results"]] == [1, 2]
    api.call(f"POST {records}", b'{"value":"a\\nb"}\n{"value":"c"}')
    assert "record 1" in api.call(f"POST {records}", b'{"value":"lost"}\n{"vaule":"c"}', 400)["message"]

    first = api.call(f"GET {records}?max_records=2&group=readers")
    assert first["records"][0] | {"timestamp_ms": 0} == {
        "topic": "web", "partition": 0, "offset": 0, "timestamp_ms": 0, "key": "r", "value_base64": "/yA=",
        "headers": [{"key": "x-signature", "value": "s"}],
    }  # fmt: skip
    rest = api.call(f"GET {records}?cursor={first['cursor']}")
    values = [it["value"] for it in first["records"][1:] + rest["records"]]
    assert values == ['{"a": 1}', None, "a\nb", "c"], values
    assert api.call(f"GET {records}?cursor={rest['cursor']}&wait=100ms")["records"] == []
    api.call(f"GET {records}?cursor=nonsense", status=400)
    api.call("POST /v1/commit", {"cursor": first["cursor"]})
    assert api.call("GET /v1/groups/readers")["offsets"][0]["lag"] == 3
    assert api.call(f"GET {records}?group=readers")["records"][0]["offset"] == 2
    api.call("POST /v1/groups/readers/seek", {"topic": "web", "to": "-1"})
    assert [it["value"] for it in api.call(f"GET {records}?group=readers")["records"]] == ["c"]
    assert [it["name"] for it in api.call("GET /v1/groups")["groups"]] == ["readers"]
    api.call("DELETE /v1/groups/readers")

    with nodes.open("GET", records, user=user, accept="text/event-stream", last_event_id=first["cursor"]) as response:
        stream = (json.loads(it["data"])["value"] for it in events(response) if "event" not in it)
        assert list(itertools.islice(stream, 3)) == [None, "a\nb", "c"]
        proxied = {"records": [{"value": {"b": 2}}]}
        reply = nodes.http("POST", "/topics/web", proxied, user=user, content_type="application/vnd.kafka.json.v2+json")
        assert (reply.json()["offsets"][0]["offset"], json.loads(next(stream))) == (5, {"b": 2})

    work_off(api)
    altered = api.call("PATCH /v1/topics/web", {"partition_count": 2, "settings": {"retention.ms": "60000"}})
    assert altered["partition_count"] == 2 and altered["settings"]
    assert [it["end_offset"] for it in api.call("GET /v1/topics/web")["partitions"]] == [6, 0]
    api.call("DELETE /v1/topics/web")
    assert api.call("GET /v1/topics") == {"topics": []}
    assert not api.unused, api.unused


def resumed_streams(nodes: Nodes, user: str) -> None:
    """A stream that reconnects misses no record, or is refused."""
    nodes.create_topic("resumed")
    records, stream = "/v1/topics/resumed/records", {"user": user, "accept": "text/event-stream"}

    def produce(value: str) -> None:
        nodes.http("POST", records, [{"value": value}], user=user).json()

    produce("before")
    member = f"{records}?group=tail&from=end"
    with nodes.open("GET", member, None, 1, **stream) as response:
        last_id = next(it["id"] for it in events(response) if it.get("event") == "assigned")
    produce("meanwhile")
    with nodes.open("GET", member, None, 1, **stream, last_event_id=last_id) as response:
        received = events(response)
        next(it for it in received if it.get("event") == "assigned")
        produce("after")
        value = next(json.loads(it["data"])["value"] for it in received if "event" not in it)
        assert value == "meanwhile", value

    cursor = nodes.http("GET", f"{records}?max_records=1", user=user).json()["cursor"]
    for before, status in ((1, 200), (2, 410)):
        nodes.cli("topic", "trim", "resumed", "--before", str(before), "--yes")
        with nodes.open("GET", records, None, 1, **stream, last_event_id=cursor) as response:
            assert response.status == status, (before, response.status)
    # The trim has passed the group's offset. One stream names the gap, and the next one continues after it.
    with nodes.open("GET", member, None, 1, **stream) as response:
        failure = next(it for it in events(response) if it.get("event") == "failure")
        assert "to 1 were deleted before the group read them" in failure["data"], failure
    with nodes.open("GET", member, None, 1, **stream) as response:
        offset = next(json.loads(it["data"]).get("offset") for it in events(response) if "event" not in it)
        assert offset == 2, offset


def recreated_topic(nodes: Nodes, user: str) -> None:
    """A member that reads from the end also commits its start in a topic that is created again."""
    nodes.create_topic("recreated")
    records, stream = "/v1/topics/recreated/records", {"user": user, "accept": "text/event-stream"}
    member = f"{records}?group=successor&from=end"

    def outlives_its_topic() -> bool:
        """The stream ends if the member notices the deletion before the topic exists again."""
        with nodes.open("GET", member, None, 1, **stream) as response:
            received = events(response)
            next(it for it in received if it.get("event") == "assigned")
            nodes.cli("topic", "delete", "recreated", "--yes")
            nodes.create_topic("recreated")
            # Keep-alive events bound the wait.
            for count, it in enumerate(received):
                if it["event"] == "assigned" and json.loads(it["data"]).get("partitions"):
                    return True
                assert count < 4, "the new topic was not assigned"
        return False

    assert any(outlives_its_topic() for _ in range(20))
    nodes.http("POST", records, [{"value": "meanwhile"}], user=user).json()
    with nodes.open("GET", member, None, 1, **stream) as response:
        values = (json.loads(it["data"])["value"] for it in itertools.islice(events(response), 6) if "event" not in it)
        assert next(values, None) == "meanwhile"


def with_curl(nodes: Nodes, user: str) -> None:
    """The lines of the README."""
    nodes.create_topic("hello")
    lines = [line.removeprefix("$ ") for line in README.read_text().splitlines() if line.startswith("$ curl ")]
    login = f"--cacert {nodes.ca} -u {user}:{PASSWORD}" if user else ""
    for version in ("--http1.1", "--http2-prior-knowledge"):
        script = "\n".join(lines).replace("curl localhost:9092", f"curl -sS --fail-with-body {version} {login} {nodes.url()}")
        output = subprocess.check_output(["bash", "-ec", script], env=environment({}), timeout=PATIENCE_S)
        written, read = map(json.loads, output.splitlines())
        assert read["records"][-1]["offset"] == written["offset"] and read["records"][-1]["value"] in lines[0]


def code_of(call: Any) -> Any:
    try:
        call()
    except grpc.RpcError as error:
        return error.code()
    return grpc.StatusCode.OK


def over_grpc(api: stubs.Stubs) -> None:
    pb = api.pb
    assert code_of(lambda: api.records.Produce(api.write("rpc", b"x"))) == grpc.StatusCode.NOT_FOUND
    api.topics.Create(pb.CreateTopicRequest(name="rpc", partition_count=1))
    keyed = api.write("rpc", b"", idempotency_key="once")
    assert [api.records.Produce(keyed).results[0].offset for _ in range(2)] == [0, 0]
    responses = api.records.ProduceStream(api.write("rpc", str(n).encode()) for n in range(1, 300))
    assert [it.results[0].offset for it in responses] == list(range(1, 300))
    fetched = api.records.Fetch(pb.FetchRequest(topic="rpc", max_records=2)).records
    assert [(it.HasField("key"), it.HasField("value"), it.value) for it in fetched] == [(False, True, b""), (False, True, b"1")]

    # Only what is acknowledged is committed.
    for start in (0, 100):
        requests: queue.Queue[Any] = queue.Queue()
        requests.put(pb.ConsumeRequest(start=pb.SubscribeRequest(topics=["rpc"], group="workers", max_unacknowledged=100)))
        stream, offsets = api.records.Consume(iter(requests.get, None), timeout=PATIENCE_S), []
        for event in stream:
            offsets += [it.offset for it in event.records.records]
            if event.HasField("records") and offsets[-1] == start + 99:
                requests.put(pb.ConsumeRequest(ack=event.records.cursor))
                requests.put(None)
        assert offsets == list(range(start, start + len(offsets))) and len(offsets) >= 100, offsets
    assert api.groups.Describe(pb.Name(name="workers")).offsets[0].committed == 200
    api.topics.Delete(pb.Name(name="rpc"))


def records(site: Site) -> None:
    for user in ("", "admin"):
        with site.nodes(f"records-{user}", is_secured=bool(user)) as nodes:
            if user:
                nodes.create_user(user, "--admin")
            over_http(nodes, user)
            with_curl(nodes, user)
            resumed_streams(nodes, user)
            recreated_topic(nodes, user)
            with stubs.connect(nodes, user=user) as api:
                over_grpc(api)


def grpcurl(site: Site) -> None:
    """By reflection."""
    for user in ("", "admin"):
        with site.nodes(f"grpcurl-{user}", is_secured=bool(user)) as nodes:
            options = ["-plaintext"]
            if user:
                nodes.create_user(user, "--admin")
                options = ["-cacert", str(nodes.ca), "-H", f"authorization: {basic(user)}"]
            calls = [
                ("list", None, "tidemark.v1.Records"),
                ("grpc.health.v1.Health/Check", {}, "SERVING"),
                ("tidemark.v1.Topics/Create", {"name": "t", "partition_count": 1}, '"partitionCount": 1'),
                ("tidemark.v1.Records/ProduceStream", {"topic": "t", "records": [{"value": "aGk="}]}, '"offset": "0"'),
                ("tidemark.v1.Records/Fetch", {"topic": "t"}, '"value": "aGk="'),
            ]
            for method, body, wanted in calls:
                command = ["grpcurl", *options, *([] if body is None else ["-d", json.dumps(body)]), nodes.address(), method]
                output = subprocess.check_output(command, env=environment({}), timeout=PATIENCE_S, text=True)
                assert wanted in output, output
