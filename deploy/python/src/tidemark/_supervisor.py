"""The process `tidemarkd --dev`, which supervises the nodes, and its line protocol."""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import selectors
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from typing import Any

from ._error import TidemarkError

STOP_TIMEOUT_S = 10


class Supervisor:
    """Any thread may use it. A forked child can only read `state`, and never stops its parent's cluster."""

    def __init__(self, command: Sequence[str], timeout: float) -> None:
        self.state: dict[str, Any] = {}
        self._timeout = timeout
        self._owner = os.getpid()
        self._request_lock, self._stop_lock = threading.Lock(), threading.Lock()
        self._received = b""
        self._unanswered = 1  # The first line comes without a request.
        self._final_logs = ""
        # Unlike a pipe, a file never fills up. This one has no name, so it cannot be left behind.
        self._log = tempfile.TemporaryFile()
        try:
            # In its own session, it outlives a signal to our process group, and cleans up when its input closes.
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._log, bufsize=0, start_new_session=True
            )
        except OSError as error:
            self._log.close()
            raise TidemarkError(f"cannot run {command[0]}: {error.strerror}") from error
        assert self._process.stdin and self._process.stdout
        self._input, self._output = self._process.stdin, self._process.stdout
        try:
            atexit.register(self.stop)
            self._await_response("the start")
        except BaseException:  # Includes KeyboardInterrupt.
            with contextlib.suppress(TidemarkError):
                self.stop()
            raise

    def request(self, line: str) -> dict[str, Any]:
        if os.getpid() != self._owner:
            raise TidemarkError("only the process that started a cluster can control its nodes")
        with self._request_lock:
            self.check_not_stopped()
            # If the process has exited, the end of its output reports that.
            with contextlib.suppress(BrokenPipeError):
                self._input.write(f"{line}\n".encode())
            self._unanswered += 1
            return self._await_response(f"`{line}`")

    def check_not_stopped(self) -> None:
        if self._input.closed:
            raise TidemarkError("the cluster is stopped, and its data is deleted; start a new one")

    def logs(self) -> str:
        try:
            descriptor = self._log.fileno()
        except ValueError:
            return self._final_logs
        # The nodes write at the offset of this same descriptor, which pread leaves alone.
        return os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode(errors="replace")

    def stop(self) -> None:
        if os.getpid() != self._owner:
            return
        with self._stop_lock:
            if self._log.closed:
                return
            # Closing the input would not do, because a forked child may hold it open.
            self._process.terminate()
            try:
                self._process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self._process.kill()  # The nodes then clean up by themselves.
                self._process.wait()
            # A request of another thread has now seen the end of the output.
            with self._request_lock:
                self._input.close()
                self._output.close()
            for node in self.state.get("nodes", []):
                node["running"] = node["paused"] = False
            self._final_logs = self.logs()
            self._log.close()
            atexit.unregister(self.stop)
            if self._process.returncode != 0:
                raise self._failure(f"tidemarkd exited with code {self._process.returncode}")

    def _await_response(self, action: str) -> dict[str, Any]:
        """Responses come in order, so those to interrupted or timed-out requests come first."""
        deadline = time.monotonic() + self._timeout
        while self._unanswered:
            response: dict[str, Any] = json.loads(self._read_line(action, deadline))
            self._unanswered -= 1
            if "error" not in response:
                self.state = response
        if "error" in response:
            raise TidemarkError(f"{action} failed: {response['error']}")
        return response

    def _read_line(self, action: str, deadline: float) -> bytes:
        with selectors.DefaultSelector() as selector:
            selector.register(self._output, selectors.EVENT_READ)
            while b"\n" not in self._received:
                if not selector.select(deadline - time.monotonic()):
                    raise self._failure(f"{action} took more than {self._timeout:g} s; pass a larger `timeout` to wait longer")
                received = self._output.read(65536)
                if not received:
                    raise self._failure(f"{action} failed: tidemarkd exited with code {self._process.wait()}")
                self._received += received
        line, _, self._received = self._received.partition(b"\n")
        return line

    def _failure(self, message: str) -> TidemarkError:
        return TidemarkError(f"{message}\n{self.logs()}".rstrip())
