"""HTTP servers of our own: a proxy that injects faults in front of any store, and a double of Google Cloud Storage."""

import contextlib
import http.client
import re
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

from processes import HOST, PATIENCE_S

PAGE_NAMES = 1000
BATCH_PATH = "/batch/storage/v1"


class Request(NamedTuple):
    method: str
    target: str
    headers: dict[str, str]  # The names are in lower case.
    body: bytes


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes = b""


def error(status: int, code: str, details: str = "") -> Response:
    body = f"<?xml version='1.0'?><Error><Code>{code}</Code><Details>{escape(details)}</Details></Error>"
    return Response(status, {"content-type": "application/xml"}, body.encode())


@contextlib.contextmanager
def serving(respond: Callable[[Request], Response | None]) -> Iterator[int]:
    """Yields the port. Without a response, the connection is closed."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def answer(self) -> None:
            headers = {name.lower(): value for name, value in self.headers.items()}
            length = int(headers.get("content-length", 0))
            body = self.rfile.read(length)
            response = respond(Request(self.command, self.path, headers, body)) if len(body) == length else None
            if response is None:
                self.close_connection = True
                return
            self.send_response_only(response.status)
            # The response to HEAD has the length of a body that it leaves out.
            for name, value in {"content-length": str(len(response.body)), **response.headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else response.body)

        def handle(self) -> None:
            with contextlib.suppress(ConnectionError, http.client.HTTPException):  # Brokers and stores are killed.
                super().handle()

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    class Server(ThreadingHTTPServer):
        request_queue_size = 256

    with Server((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@dataclass
class Proxy:
    """Forwards the `Host` header too, so that signatures stay valid."""

    upstream: int
    # Held during each request to the store.
    turn: contextlib.AbstractContextManager[object]
    delay_s: float = 0
    # Answers in place of the store.
    outage: Callable[[Request], Response | None] | None = None
    ignores_conditions: bool = False
    corrupts_data: bool = False
    # Like an archive, which lists data objects and refuses to download them.
    withholds_data: bool = False
    # Sees each upload's path and content first, and may delay it or answer in place of the store.
    on_upload: Callable[[str, bytes], Response | None] | None = None
    # The names and contents of all uploads.
    written: list[bytes] = field(default_factory=list)

    def respond(self, request: Request) -> Response | None:
        if outage := self.outage:
            return outage(request)
        time.sleep(self.delay_s)
        path = unquote(urlsplit(request.target).path)
        if request.method == "PUT":
            self.written += [path.encode(), request.body]
            if (on_upload := self.on_upload) and (refusal := on_upload(path, request.body)):
                return refusal
        is_data_download = request.method == "GET" and path.endswith(".log")
        if self.withholds_data and is_data_download:
            return error(403, "InvalidObjectState")
        if self.ignores_conditions:
            request.headers.pop("if-none-match", None)
            request.headers.pop("x-goog-if-generation-match", None)
        with self.turn, contextlib.closing(http.client.HTTPConnection(HOST, self.upstream, timeout=PATIENCE_S)) as connection:
            connection.request(request.method, request.target, request.body or None, request.headers)
            response = connection.getresponse()
            body = response.read()
        if self.corrupts_data and is_data_download:
            body = body[:-2] + bytes([body[-2] ^ 1]) + body[-1:]
        headers = {name.lower(): value for name, value in response.getheaders()}
        for name in ("connection", "keep-alive", "transfer-encoding"):
            headers.pop(name, None)
        return Response(response.status, headers, body)


@dataclass
class GoogleDouble:
    """What `object_store` uses, for one bucket: the XML API, and the JSON API's batches for deletions.

    fake-gcs-server 1.56 cannot stand in: it has neither the XML API's uploads and listings nor `x-goog-if-generation-match`.
    """

    bucket: str
    writer_token: str
    reader_token: str
    objects: dict[str, tuple[bytes, datetime]] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def respond(self, request: Request) -> Response:
        url, token = urlsplit(request.target), request.headers.get("authorization", "").removeprefix("Bearer ")
        bucket, _, name = unquote(url.path[1:]).partition("/")
        if token not in (self.writer_token, self.reader_token):
            return error(401, "AuthenticationRequired")
        if bucket != self.bucket and url.path != BATCH_PATH:
            return error(404, "NoSuchBucket")
        if request.method not in ("GET", "HEAD") and token != self.writer_token:
            return error(403, "AccessDenied")
        with self.lock:
            if url.path == BATCH_PATH:
                return self.deletions(request.body.decode())
            if request.method == "GET" and not name:
                return self.listing(dict(parse_qsl(url.query)))
            if request.method not in ("GET", "HEAD", "PUT") or url.query:
                return error(400, "InvalidArgument", "this double does not have that request")
            if request.method == "PUT":
                if not request.headers.get("x-goog-hash", "").startswith("crc32c="):
                    return error(400, "InvalidArgument", "this double requires a checksum")
                if name in self.objects and request.headers.get("x-goog-if-generation-match") == "0":
                    return error(412, "PreconditionFailed")
                self.objects[name] = (request.body, datetime.now(UTC))
            if name not in self.objects:
                return error(404, "NoSuchKey")
            content, at = self.objects[name]
        generation = str(int(at.timestamp() * 1e6))
        headers = {"etag": f'"{generation}"', "x-goog-generation": generation, "last-modified": format_datetime(at, usegmt=True)}
        return Response(200, headers, b"" if request.method == "PUT" else content)

    def deletions(self, batch: str) -> Response:
        parts = ""
        for part, name in re.findall(rf"<(\S+)>\s.*?DELETE /storage/v1/b/{self.bucket}/o/(\S+)", batch, re.DOTALL):
            status = "204 No Content" if self.objects.pop(unquote(name), None) else "404 Not Found"
            parts += f"--end\r\nContent-Type: application/http\r\nContent-ID: <response-{part}>\r\n\r\n"
            parts += f"HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n\r\n"
        return Response(200, {"content-type": "multipart/mixed; boundary=end"}, f"{parts}--end--\r\n".encode())

    def listing(self, query: dict[str, str]) -> Response:
        prefix, items = query.get("prefix", ""), {}
        for name, (content, at) in self.objects.items():
            if not name.startswith(prefix):
                continue
            if "delimiter" in query and (slash := name.find("/", len(prefix))) >= 0:
                items[name[: slash + 1]] = f"<CommonPrefixes><Prefix>{escape(name[: slash + 1])}</Prefix></CommonPrefixes>"
            else:
                details = f"<LastModified>{at.isoformat()}</LastModified><Size>{len(content)}</Size>"
                items[name] = f"<Contents><Key>{escape(name)}</Key>{details}</Contents>"
        names = sorted(name for name in items if name > query.get("continuation-token", ""))
        page = "".join(items[name] for name in names[:PAGE_NAMES])
        if len(names) > PAGE_NAMES:
            page += f"<NextContinuationToken>{escape(names[PAGE_NAMES - 1])}</NextContinuationToken>"
        return Response(200, {}, f"<ListBucketResult>{page}</ListBucketResult>".encode())
