"""A server process on one CPU, and a RESP2 client that keeps its own cost out of the timings."""

import io
import itertools
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

TIMEOUT_SECONDS = 1800
END_MARKER = b"end-of-pipeline"
PIPELINE_MAX = 2000


class ReplyError(Exception):
    pass


@dataclass(frozen=True)
class Elapsed:
    wall_seconds: float
    cpu_seconds: float


class Stopwatch:
    def __init__(self, cpu_clock: Callable[[], float]) -> None:
        self.cpu_clock = cpu_clock
        self.wall, self.cpu = time.perf_counter(), cpu_clock()

    def elapsed(self) -> Elapsed:
        return Elapsed(time.perf_counter() - self.wall, self.cpu_clock() - self.cpu)


def encode(*arguments: str | int | bytes) -> bytes:
    parts = [part if isinstance(part, bytes) else str(part).encode() for part in arguments]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p) for p in parts)


def decode(stream: io.BufferedIOBase) -> Any:
    line = stream.readline()
    kind, text = line[:1], line[1:-2]
    if kind == b"+":
        return text
    if kind == b":":
        return int(text)
    if kind == b"$":
        return None if text == b"-1" else stream.read(int(text) + 2)[:-2]
    if kind == b"*":
        return [decode(stream) for _ in range(int(text))]
    if kind == b"-":
        raise ReplyError(text.decode(errors="replace"))
    raise ConnectionError(f"invalid RESP2 reply: {line!r}")


def wait_until(condition: Callable[[], bool], what: str, pause_seconds: float = 0.01) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(pause_seconds)


def output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


@contextmanager
def on_cpu(cpu: int) -> Iterator[None]:
    """Moves the calling thread to `cpu`. Threads that it starts meanwhile stay there."""
    previous = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {cpu})
    try:
        yield
    finally:
        os.sched_setaffinity(0, previous)


class Server:
    """Runs from `start` to `stop`. It loads and saves its RDB file in `directory`."""

    def __init__(self, command: list[str], port: int, cpu: int, directory: Path) -> None:
        self.port = port
        self.log = directory / "server.log"
        self.command = ["taskset", "--cpu-list", str(cpu), *command, "--bind", "127.0.0.1"]
        self.command += ["--port", str(port), "--save", "", "--dir", str(directory)]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        # Another server must never receive the load. A killed one's io_uring closes its port late.
        wait_until(self.has_free_port, f"port {self.port} to be free")
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        wait_until(self.connect, "the server to start")
        wait_until(lambda: self.info("loading") == "0", "the server to load its data")

    def has_free_port(self) -> bool:
        try:
            socket.create_server(("127.0.0.1", self.port)).close()
        except OSError:
            return False
        return True

    def connect(self) -> bool:
        if self.process is None or self.process.poll() is not None:
            raise RuntimeError(f"the server exited:\n{self.log.read_text()}")
        try:
            self.socket = socket.create_connection(("127.0.0.1", self.port), TIMEOUT_SECONDS)
        except ConnectionRefusedError:
            return False
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = self.socket.makefile("rb")
        return True

    def stop(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def cpu_seconds(self) -> float:
        # The clock that clock_getcpuclockid(3) returns on Linux: all threads of the process.
        return time.clock_gettime(~self.pid << 3 | 2)

    def rss_bytes(self) -> int:
        pages = int(Path(f"/proc/{self.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def info(self, field: str) -> str | None:
        lines = self.call("INFO").decode().splitlines()
        return next(
            (line.partition(":")[2] for line in lines if line.startswith(f"{field}:")), None
        )

    def call(self, *arguments: str | int | bytes) -> Any:
        self.socket.sendall(encode(*arguments))
        return decode(self.stream)

    def pipeline(self, requests: list[bytes]) -> tuple[list[Any], Elapsed]:
        """Sends all requests at once. The replies are parsed after the clocks have stopped."""
        payload = b"".join(requests) + encode("ECHO", END_MARKER)
        sender = threading.Thread(target=self.socket.sendall, args=(payload,), daemon=True)
        received = bytearray()
        stopwatch = Stopwatch(self.cpu_seconds)
        sender.start()
        while not received.endswith(END_MARKER + b"\r\n"):
            if not (chunk := self.stream.read1(1 << 20)):
                raise ConnectionError("the server closed the connection")
            received += chunk
        elapsed = stopwatch.elapsed()
        sender.join()
        replies = io.BytesIO(received)
        return [decode(replies) for _ in requests], elapsed

    def load(self, requests: Iterable[bytes]) -> None:
        rest = iter(requests)
        while batch := list(itertools.islice(rest, PIPELINE_MAX)):
            self.pipeline(batch)

    def wait_until_idle(self) -> None:
        """Waits for background work to end, such as the repair of a graph."""

        def is_idle() -> bool:
            before = self.cpu_seconds()
            time.sleep(0.5)
            return self.cpu_seconds() - before < 0.02

        wait_until(is_idle, "the server to become idle")
