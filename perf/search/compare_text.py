"""Compares the CPU time of Ringfort's text queries with tantivy and named servers, on one CPU."""

import argparse
import math
import os
import shlex
import shutil
import socket
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import text_documents
import text_kinds
import text_report
import text_samples
from process import Server
from report import PERF
from text_contender import Contender
from text_documents import MissingWordNetError
from text_measurement import QUERIES, WRITES, Measurement
from text_report import RINGFORT
from text_server import TextServer, UnusableServerError
from text_tantivy import Tantivy

# Fewer documents have too few words to draw from, and too little memory to measure.
DOCUMENTS_MIN = 1_000


def main() -> None:
    options = parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    os.sched_setaffinity(0, {options.load_cpu})
    try:
        measurement = measure(options)
    except (MissingWordNetError, UnusableServerError) as error:
        sys.exit(f"error: {error}")
    page = text_report.write(measurement, options)
    print(page.read_text())


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--ringfort", metavar="PATH", required=True, help="the binary")
    add(
        "--peer",
        metavar="NAME=COMMAND",
        action="append",
        default=[],
        help="a server with FT.SEARCH, such as 'old=./ringfort --workers 1'",
    )
    add("--documents", type=int, default=100_000, help="default: %(default)s")
    add("--rounds", type=int, default=5, help="default: %(default)s")
    add("--quick", dest="rounds", action="store_const", const=1, help="one round")
    add("--turn-seconds", type=float, default=0.2, help="default: %(default)s")
    add("--server-cpu", type=int, default=min(os.sched_getaffinity(0)))
    add("--load-cpu", type=int, default=max(os.sched_getaffinity(0)))
    add("--wordnet", type=Path, default=text_documents.WORDNET, help="default: %(default)s")
    add("--out", type=Path, default=PERF / "out", help="the directory of the report")
    options = parser.parse_args()
    if options.documents < DOCUMENTS_MIN:
        parser.error(f"--documents must be at least {DOCUMENTS_MIN}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not 0 < options.turn_seconds < math.inf:
        parser.error("--turn-seconds must be a positive number")
    try:
        options.commands = server_commands(options.ringfort, options.peer)
    except ValueError as error:
        parser.error(str(error))
    return options


def server_commands(ringfort: str, peers: list[str]) -> dict[str, list[str]]:
    """Returns each server's command by its name. Raises `ValueError` for an invalid one."""
    commands = {RINGFORT: [ringfort, "--workers", "1"]}
    for peer in peers:
        name, _, command_line = peer.partition("=")
        command = shlex.split(command_line)
        if not name or not command:
            raise ValueError(f"--peer needs NAME=COMMAND, not {peer!r}")
        if name in commands or name == Tantivy.name:
            raise ValueError(f"two contenders are named {name}")
        commands[name] = command
    for program, *_ in commands.values():
        if shutil.which(program) is None:
            raise ValueError(f"{program} is not an executable")
    return commands


def measure(options: argparse.Namespace) -> Measurement:
    documents = text_documents.load(options.documents, options.wordnet)
    samples = text_samples.draw(documents)
    with ExitStack() as stack:
        servers = []
        for name, command in options.commands.items():
            process = Server(command, free_port(), options.server_cpu, temporary_directory(stack))
            stack.callback(process.stop)
            process.start()
            servers.append(TextServer(name, process, options.load_cpu))
        reference = Tantivy(temporary_directory(stack) / "index", options.server_cpu)
        contenders: list[Contender] = [*servers, reference]

        measurement = Measurement(contenders, options.rounds, options.turn_seconds)
        measurement.build(documents)
        measurement.commands(QUERIES, text_kinds.queries(samples))
        # Writes follow the queries, because a faster server would leave more garbage in its index.
        measurement.commands(WRITES, text_kinds.writes(samples))
        measurement.restart(servers, len(documents))
    return measurement


def temporary_directory(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory()))


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        _host, port = listener.getsockname()
    return int(port)


if __name__ == "__main__":
    main()
