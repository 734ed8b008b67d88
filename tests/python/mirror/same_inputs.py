"""What applications bring along from Kafka. Both brokers get the same inputs, and must treat them alike."""

import re
import socket
import ssl
import struct
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path

from applications import PARTITIONS, read
from clusters import NODES, Kafka, Settings, Tidemark, await_in_sync
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from cutover import Reader
from mirror_rig import Rig
from processes import HOST, PATIENCE_S, wait_until
from third_party import class_path, java_scenarios, kafka_go

# What a broker did with each input.
Outcomes = dict[str, object]

NAMES = ["re.a.b-1", "re.axb-1", "re.ABC", "re.a_b", "re.aab", "re.7"]
PATTERNS = [
    r"re\.\Qa.b\E-.*",
    r"re\.[\w-.]+1",
    r"re\.\p{Lu}+",
    r"re\.[\P{Lu}]+\p{^L}",
    r"re\.\pN",
    r"re\.a[--_]b",
    r"re\.[^[:digit:]x]+",
    r"re\.\101\x42\x{43}",
    r"re\.(a{2}b|c{,3})",
    r"(?i)RE\.abc\z",
    r"re\.\p{Nothing}",
    r"re\.[b-a]",
    r"re\.(a)\1b",
    r"re\.(?=a).*",
]
# The extensions of each certificate that the CA issues. OpenSSL writes version 1 if there are none.
ISSUED = {
    "usual": "extendedKeyUsage = clientAuth",
    "any-usage": "extendedKeyUsage = anyExtendedKeyUsage",
    "server": "extendedKeyUsage = serverAuth",
    "critical-policy": "certificatePolicies = critical,1.2.3.4",
    "marked-as-ca": "basicConstraints = CA:TRUE",
    "version-1": "",
}
API_VERSIONS_REQUEST = struct.pack(">ihhih", 10, 18, 0, 1, -1)


def create(settings: Settings, topics: Iterable[NewTopic]) -> None:
    admin = AdminClient(settings)
    for future in admin.create_topics(list(topics)).values():
        future.result()
    await_in_sync(settings)


def timestamps(settings: Settings) -> Outcomes:
    """Each time is between two ordinary records of one batch."""
    now_ms, outcomes = int(time.time() * 1000), Outcomes()
    times = {"1965": -152_668_800_000, "1970": 1, "in-a-minute": now_ms + 60_000, "tomorrow": now_ms + 86_400_000}
    for kind in ("CreateTime", "LogAppendTime"):
        config = {"message.timestamp.type": kind, "retention.ms": "-1"}
        create(settings, [NewTopic(f"{kind}-{name}", PARTITIONS, config=config) for name in times])
        for name, time_ms in times.items():
            topic, errors = f"{kind}-{name}", list[KafkaError | None]()
            producer = Producer({**settings, "linger.ms": 10_000, "on_delivery": lambda error, _, to=errors: to.append(error)})
            producer.list_topics(topic, PATIENCE_S)
            for timestamp in (now_ms, time_ms, now_ms):
                producer.produce(topic, b"value", partition=0, timestamp=timestamp)
            assert producer.flush(PATIENCE_S) == 0
            outcomes[topic] = errors[1] and errors[1].name(), len(read(settings, topic))
    return outcomes


def patterns(settings: Settings) -> Outcomes:
    """The topics that each pattern selects. librdkafka would refuse some patterns itself, so Java's consumer sends them."""
    create(settings, [NewTopic(name, 1) for name in NAMES])
    command = [*java_scenarios(), "patterns", settings["bootstrap.servers"], *PATTERNS]
    printed = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=PATIENCE_S).stdout
    return dict(zip(PATTERNS, re.findall("^selects (.*)", printed, re.MULTILINE), strict=True))


def static_restarts(settings: Settings) -> Outcomes:
    """How often one member is told of a rebalance while the other restarts."""
    create(settings, [NewTopic("static", 4)])
    members, rebalances = dict[str, Consumer](), Counter[str]()

    def start(name: str, held: dict[str, int]) -> None:
        def count(_consumer: Consumer, _partitions: list[TopicPartition]) -> None:
            rebalances[name] += 1

        def is_settled() -> bool:
            for member in members.values():
                member.poll(0.1)
            return {name: len(member.assignment()) for name, member in members.items()} == held

        if name in members:
            members[name].close()
        static = {"group.id": "static", "group.instance.id": name, "partition.assignment.strategy": "cooperative-sticky"}
        members[name] = Consumer({**settings, **static, "heartbeat.interval.ms": 200})
        members[name].subscribe(["static"], on_assign=count)
        wait_until(f"the assignment {held}", is_settled)
        members["stays"].poll(0)

    start("stays", {"stays": 4})
    start("restarts", {"stays": 2, "restarts": 2})
    rebalances.clear()
    for _ in range(4):
        start("restarts", {"stays": 2, "restarts": 2})
    for member in members.values():
        member.close()
    return {"rebalances": rebalances["stays"]}


def make_certificates(directory: Path) -> None:
    """Writes NAME.crt and NAME.key for each client, and `trusted.crt`."""

    def openssl(words: str) -> None:
        subprocess.run(["openssl", *words.split()], cwd=directory, check=True, capture_output=True)

    def issue(name: str, issuer: str, extensions: str) -> None:
        (directory / "extensions").write_text(extensions)
        openssl(f"req -newkey rsa:2048 -nodes -keyout {name}.key -out request -subj /CN={name}")
        sign = f"x509 -req -in request -CA {issuer}.crt -CAkey {issuer}.key -CAcreateserial -out {name}.crt"
        openssl(f"{sign} -extfile extensions" if extensions else sign)

    for name in ("ca", "stranger", "self-signed"):
        openssl(f"req -x509 -newkey rsa:2048 -nodes -keyout {name}.key -out {name}.crt -subj /CN={name}")
    for name, extensions in ISSUED.items():
        issue(name, "ca", extensions)
    for name, issuer in {"listed": "stranger", "unlisted": "stranger", "issued-by-a-client": "usual"}.items():
        issue(name, issuer, ISSUED["usual"])
    with (directory / "issued-by-a-client.crt").open("a") as chain:
        chain.write((directory / "usual.crt").read_text())
    trusted = [(directory / f"{name}.crt").read_text() for name in ("ca", "self-signed", "listed")]
    (directory / "trusted.crt").write_text("".join(trusted))


def certificates(directory: Path, broker: str) -> Outcomes:
    def is_accepted(name: str) -> bool:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(directory / f"{name}.crt", directory / f"{name}.key")
        with socket.create_connection((HOST, int(broker.rpartition(":")[2])), PATIENCE_S) as plain:
            try:
                with context.wrap_socket(plain) as connection:
                    connection.sendall(API_VERSIONS_REQUEST)
                    return bool(connection.recv(4))
            except (ssl.SSLError, ConnectionError):
                return False

    others = ["self-signed", "listed", "unlisted", "stranger", "issued-by-a-client"]
    return {name: is_accepted(name) for name in [*ISSUED, *others]}


class WithClientCertificates(Kafka):
    protocol = "SSL"

    def secure(self) -> Settings:
        self.make_certificate()
        keys = {"ssl.keystore.type": "PEM", "ssl.keystore.location": self.directory / "kafka-key.pem"}
        trust = {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.directory / "trusted.crt"}
        return {**keys, **trust, "ssl.client.auth": "required"}


def compare(kind: str, of_kafka: Outcomes, of_tidemark: Outcomes) -> None:
    print(f"{kind}: {of_kafka}")
    differences = {name: (it, of_tidemark[name]) for name, it in of_kafka.items() if it != of_tidemark[name]}
    assert not differences, f"{kind} on Kafka and on Tidemark: {differences}"


def same_inputs(rig: Rig) -> None:
    make_certificates(rig.directory)
    kafka = WithClientCertificates(rig.directory, class_path("kafka"), rig.stack, (1,))
    plain = Tidemark(rig.directory / "plain", rig.programs, rig.stack, is_secured=False)
    settings = {"bootstrap.servers": ",".join(plain.brokers), "log_level": 2}
    observers: list[Callable[[Settings], Outcomes]] = [timestamps, patterns, static_restarts]
    for observe in observers:
        compare(observe.__name__, observe(kafka.administrator), observe(settings))

    secured = Tidemark(rig.directory / "secured", rig.programs, rig.stack)
    (secured.security / "client-ca.crt").write_text((rig.directory / "trusted.crt").read_text())
    secured.flags["legacy-client-certificates"] = "true"
    secured.kill(1)
    secured.start(1)
    compare("certificates", certificates(rig.directory, kafka.brokers[0]), certificates(rig.directory, secured.brokers[0]))


def compacted_across_leaders(rig: Rig) -> None:
    """Compaction empties the batches of earlier leaders and producers, and kafka-go fails at two such batches in a row."""
    tidemark = Tidemark(rig.directory, rig.programs, rig.stack, {"retention-interval": "500ms"})
    tidemark.add_user("shop", "--admin")
    settings, keys = tidemark.librdkafka("shop"), [b"apple", b"pear"]
    config = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1000"}
    create(settings, [NewTopic("prices", PARTITIONS, config=config)])
    for turn, leader in enumerate(NODES * 2):
        tidemark.cli("partition", "transfer-leader", "prices", "--to", str(leader))
        producer = Producer({**settings, "enable.idempotence": leader != 1})
        for key in keys if turn else [b"stays", *keys]:
            for partition in range(PARTITIONS):
                producer.produce("prices", str(turn), key, partition=partition)
            assert producer.flush(PATIENCE_S) == 0
    wait_until("compaction", lambda: len(read(settings, "prices")) == PARTITIONS * (len(keys) + 1))
    records = read(settings, "prices")
    Reader(rig, kafka_go(), settings, "prices", "kafka-go", len(records)).check(records)
