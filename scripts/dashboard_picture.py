#!/usr/bin/env python3
"""Takes the manual's picture of the dashboard, from a primary with a replica and a light load.

It takes about a minute, and needs redis-benchmark and Chromium. CHROMIUM overrides the browser
found on PATH.
"""

import argparse
import base64
import json
import os
import random
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

SOURCE = Path(__file__).resolve().parent.parent
# The time in which the chart of commands per second fills.
CHART_SECONDS = 62
WIDTH = 1200

CHROMIUM_FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--hide-scrollbars",
    # Grey edges of letters compress better than coloured ones.
    "--disable-lcd-text",
    f"--window-size={WIDTH},1200",
]


def spawn(stack: ExitStack, command: list[str], **streams: Any) -> subprocess.Popen[bytes]:
    """Starts a process that ends with `stack`."""
    process = stack.enter_context(subprocess.Popen(command, **streams))
    stack.callback(process.terminate)
    return process


def start_node(stack: ExitStack, binary: str, options: str) -> int:
    """Starts a node on a free port of 127.0.0.1, and returns that port once the node is ready."""
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port: int = probe.getsockname()[1]
    log = Path(directory, "log")
    command = [binary, "--bind", "127.0.0.1", "--port", str(port), "--dir", directory, "--save", ""]
    with log.open("w") as output:
        node = spawn(stack, command + options.split(), stdout=output, stderr=output)
    while "Ready to accept connections" not in log.read_text():
        if node.poll() is not None:
            raise SystemExit(log.read_text())
        time.sleep(0.1)
    return port


def benchmark(port: int, tests: str, requests: int) -> None:
    options = f"-h 127.0.0.1 -p {port} -t {tests} -n {requests} -c 8 -P 16 -r 200000 -d 100"
    subprocess.run(["redis-benchmark", *options.split()], check=True, stdout=subprocess.DEVNULL)


class Page:
    """A page in headless Chromium, controlled through the DevTools protocol.

    Chromium's own --screenshot cannot wait in real time after the page has loaded.
    """

    def __init__(self, stack: ExitStack, url: str) -> None:
        profile = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        command = [os.environ.get("CHROMIUM", "chromium"), *CHROMIUM_FLAGS]
        command += ["--remote-debugging-pipe", f"--user-data-dir={profile}"]
        if os.geteuid() == 0:
            # The sandbox cannot run as root.
            command.append("--no-sandbox")
        # The browser expects the protocol on descriptors 3 and 4.
        redirected = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null', "sh", *command]
        pipe = subprocess.PIPE
        self.browser = spawn(stack, redirected, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL)
        self.session: dict[str, str] = {}
        target = self.call("Target.createTarget", url=url)
        self.session = self.call("Target.attachToTarget", flatten=True, **target)

    def call(self, method: str, **params: object) -> Any:
        """Sends one request, and returns its result. Each message is JSON and ends with a NUL."""
        requests, replies = self.browser.stdin, self.browser.stdout
        assert requests and replies
        request = {"id": 1, "method": method, "params": params, **self.session}
        requests.write(json.dumps(request).encode() + b"\0")
        requests.flush()
        while True:
            text = bytearray()
            while (byte := replies.read(1)) != b"\0":
                if not byte:
                    raise SystemExit("Chromium is not installed, or has exited")
                text += byte
            message = json.loads(text)
            if "error" in message:
                raise SystemExit(f"{method}: {message['error']}")
            if "result" in message:
                return message["result"]

    def picture_down_to(self, element_id: str) -> bytes:
        """Returns a PNG of the page, from its top to just below that element."""
        bottom = f"document.getElementById('{element_id}').getBoundingClientRect().bottom"
        height = self.call("Runtime.evaluate", expression=bottom)["result"]["value"] + 11
        clip = {"x": 0, "y": 0, "width": WIDTH, "height": height, "scale": 1}
        return base64.b64decode(self.call("Page.captureScreenshot", clip=clip)["data"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", nargs="?", default=str(SOURCE / "target/release/ringfort"))
    parser.add_argument("--output", type=Path, default=SOURCE / "docs/dashboard.png")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        cache = "--workers 2 --maxmemory 256mb --maxmemory-policy allkeys-lru"
        port = start_node(stack, arguments.binary, f"{cache} --repl-diskless-sync-delay 0")
        benchmark(port, "set", 400_000)
        start_node(stack, arguments.binary, f"--workers 1 --replicaof 127.0.0.1 {port}")
        page = Page(stack, f"http://127.0.0.1:{port}/")
        end = time.monotonic() + CHART_SECONDS
        while time.monotonic() < end:
            benchmark(port, "set,incr,hset", 1000)
            benchmark(port, "get", random.randrange(8000, 12_000))
        arguments.output.write_bytes(page.picture_down_to("cores"))


if __name__ == "__main__":
    main()
