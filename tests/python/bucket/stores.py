"""Object stores on loopback, each with an empty bucket and made-up credentials.

The credentials and the endpoint are always explicit, so that no client asks a metadata service.
"""

import base64
import contextlib
import hmac
import http.client
import json
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

import boto3
from botocore.config import Config
from doubles import GoogleDouble, serving
from processes import HOST, await_port, reserve_port, running, wait_until

BUCKET = "backups"
KEY_ID, SECRET_KEY = "AKIATIDEMARKWRITER00", "writer/secret+key0of0the0tests0000000000"
READER_KEY_ID, READER_SECRET_KEY = "AKIATIDEMARKREADER00", "reader/secret+key0of0the0tests0000000000"
OWNER_KEY_ID = "AKIATIDEMARKOWNER000"
SESSION_TOKEN = "session/token+of0the0tests=="
AZURE_ACCOUNT, AZURE_KEY = "tidemark", base64.b64encode(b"the account key of the tests").decode()
# What the signature of a token covers. Azurite cannot delete in batches with a token for the account.
ACCOUNT_SAS = "{account}\n{sp}\n{ss}\n{srt}\n\n{se}\n\n\n{sv}\n\n"
CONTAINER_SAS = "{sp}\n\n{se}\n/blob/{account}/{container}\n\n\n\n{sv}\n{sr}\n\n\n\n\n\n\n"

Variables = dict[str, str]


@dataclass
class Store:
    scheme: str
    port: int
    credentials: Variables
    # While it is entered, the credentials that it yields may read but not write.
    read_only: Callable[[], contextlib.AbstractContextManager[Variables]]
    secrets: list[str]
    turn: contextlib.AbstractContextManager[object] = contextlib.nullcontext()

    @property
    def can_ignore_conditions(self) -> bool:
        """Whether a proxy can remove a request's condition, which a checked signature would cover."""
        return any(name.endswith(("_TOKEN", "_SAS_KEY")) for name in self.credentials)

    def endpoint(self, port: int) -> Variables:
        """For the store's own port, or that of a proxy."""
        url = f"http://{HOST}:{port}"
        return {
            "s3": {"AWS_ENDPOINT_URL": url, "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1"},
            "gs": {"GOOGLE_BASE_URL": url, "GOOGLE_ALLOW_HTTP": "true"},
            "az": {
                "AZURE_STORAGE_ENDPOINT": f"{url}/{AZURE_ACCOUNT}",
                "AZURE_STORAGE_ACCOUNT_NAME": AZURE_ACCOUNT,
                "AZURE_ALLOW_HTTP": "true",
            },
        }[self.scheme]


def aws_keys(key_id: str, secret_key: str) -> Variables:
    return {"AWS_ACCESS_KEY_ID": key_id, "AWS_SECRET_ACCESS_KEY": secret_key}


def s3_client(port: int) -> Any:
    session = boto3.Session(aws_access_key_id=OWNER_KEY_ID, aws_secret_access_key=SECRET_KEY, region_name="us-east-1")
    return session.client("s3", endpoint_url=f"http://{HOST}:{port}", config=Config(proxies={}, defaults_mode="legacy"))


@contextlib.contextmanager
def moto(directory: Path) -> Iterator[Store]:
    """It checks no signatures, but it enforces bucket policies."""
    port = reserve_port()
    command = [sys.executable, "-m", "moto.server", "--host", HOST, "--port", str(port)]
    with running(command, directory / "store.out", {"MOTO_DISABLE_GLOBAL_CORS": "true"}) as process:
        client = s3_client(port)
        await_port(process, port)
        client.create_bucket(Bucket=BUCKET)
        credentials = {**aws_keys(KEY_ID, SECRET_KEY), "AWS_SESSION_TOKEN": SESSION_TOKEN}

        @contextlib.contextmanager
        def read_only() -> Iterator[Variables]:
            denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{BUCKET}/*"}
            client.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": [denial]}))
            yield credentials
            client.delete_bucket_policy(Bucket=BUCKET)

        # One request at a time: a listing fails if objects change meanwhile.
        yield Store("s3", port, credentials, read_only, list(credentials.values()), threading.Lock())


@contextlib.contextmanager
def seaweedfs(directory: Path) -> Iterator[Store]:
    identities = [
        {"name": key_id, "credentials": [{"accessKey": key_id, "secretKey": secret_key}], "actions": actions}
        for key_id, secret_key, actions in [
            # A write of an administrator would create a misspelled bucket.
            (OWNER_KEY_ID, SECRET_KEY, ["Admin"]),
            (KEY_ID, SECRET_KEY, ["Read", "Write", "List"]),
            (READER_KEY_ID, READER_SECRET_KEY, ["Read", "List"]),
        ]
    ]
    (directory / "identities.json").write_text(json.dumps({"identities": identities}))
    (directory / "seaweedfs").mkdir()
    ports = {f"{part}.port{kind}": reserve_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
    command = ["weed", "server", f"-ip={HOST}", f"-ip.bind={HOST}", "-master.telemetry=false", "-master.peers=none"]
    command += ["-dir=seaweedfs", "-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"]
    command += ["-s3", "-s3.config=identities.json", "-s3.port.iceberg=0"]
    command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
    with running(command + [f"-{name}={port}" for name, port in ports.items()], directory / "store.out", {}) as process:
        port = ports["s3.port"]
        await_port(process, port)
        client = s3_client(port)
        client.create_bucket(Bucket=BUCKET)

        def is_writable() -> bool:
            with contextlib.suppress(client.exceptions.ClientError):
                return bool(client.put_object(Bucket=BUCKET, Key="probe", Body=bytes(4096)))
            return False

        wait_until("a volume", is_writable)
        reader = aws_keys(READER_KEY_ID, READER_SECRET_KEY)
        secrets = [KEY_ID, SECRET_KEY, *reader.values()]
        yield Store("s3", port, aws_keys(KEY_ID, SECRET_KEY), lambda: contextlib.nullcontext(reader), secrets)


def shared_access_signature(text: str, **fields: str) -> dict[str, str]:
    fields |= {"se": "2100-01-01T00:00:00Z", "sv": "2021-08-06"}
    signed = text.format(account=AZURE_ACCOUNT, container=BUCKET, **fields)
    return {**fields, "sig": base64.b64encode(hmac.digest(base64.b64decode(AZURE_KEY), signed.encode(), "sha256")).decode()}


@contextlib.contextmanager
def azurite(directory: Path, with_sas: bool = False) -> Iterator[Store]:
    port = reserve_port()
    command = ["azurite-blob", "--blobHost", HOST, "--blobPort", str(port), "--disableTelemetry", "--inMemoryPersistence"]
    # On a busy machine, its default of 5 s closes connections on which a request is waiting.
    command += ["--blobKeepAliveTimeout", "600"]
    with running(command, directory / "store.out", {"AZURITE_ACCOUNTS": f"{AZURE_ACCOUNT}:{AZURE_KEY}"}) as process:
        await_port(process, port)
        owner = shared_access_signature(ACCOUNT_SAS, sp="cw", ss="b", srt="c")
        writer = shared_access_signature(CONTAINER_SAS, sp="racwdl", sr="c")
        reader = shared_access_signature(ACCOUNT_SAS, sp="rl", ss="b", srt="sco")
        with contextlib.closing(http.client.HTTPConnection(HOST, port)) as connection:
            connection.request("PUT", f"/{AZURE_ACCOUNT}/{BUCKET}?restype=container&{urlencode(owner)}")
            assert (status := connection.getresponse().status) == 201, status
        credentials = {"AZURE_STORAGE_SAS_KEY": urlencode(writer)} if with_sas else {"AZURE_STORAGE_ACCOUNT_KEY": AZURE_KEY}
        secrets = [AZURE_KEY, *(form for sas in (writer, reader) for form in (sas["sig"], quote(sas["sig"], safe="")))]
        read_only = {"AZURE_STORAGE_SAS_KEY": urlencode(reader)}
        yield Store("az", port, credentials, lambda: contextlib.nullcontext(read_only), secrets)


@contextlib.contextmanager
def google_double(_: Path) -> Iterator[Store]:
    tokens = ["ya29.writer-of-the-tests", "ya29.reader-of-the-tests"]
    writer, reader = ({"GOOGLE_BEARER_TOKEN": token} for token in tokens)
    with serving(GoogleDouble(BUCKET, tokens[0], tokens[1]).respond) as port:
        yield Store("gs", port, writer, lambda: contextlib.nullcontext(reader), tokens)


STORES: dict[str, Callable[[Path], contextlib.AbstractContextManager[Store]]] = {
    "moto": moto,
    "seaweedfs": seaweedfs,
    "azurite": azurite,
    "azurite-sas": lambda directory: azurite(directory, with_sas=True),
    "google-double": google_double,
}
