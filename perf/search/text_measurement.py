"""Measures the contenders of the text comparison in interleaved rounds, and checks their answers.

Turns are bounded by time, yet all contenders must answer the same requests. A warm-up therefore
selects as many requests of a kind as the slowest contender answers in one turn. A turn repeats
that whole selection until its time is over.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

from process import ReplyError, on_cpu
from report import Report, progress
from text_contender import Contender, Request
from text_documents import Document
from text_kinds import Kinds
from text_server import TextServer

QUERIES = "Queries, CPU µs per command"
WRITES = "Writes, CPU µs per command"
PER_DOCUMENT = "Cost per document"

Item = TypeVar("Item")


@dataclass(frozen=True)
class Check:
    """The outcome of one kind's warm-up. The keys are the contenders' names."""

    requests: list[Request]
    # The number of matches for each request. A contender that failed has an error instead.
    matches: dict[str, list[int]]
    errors: dict[str, str]


class Measurement:
    """Collects `samples` and, for each kind, a check. `build` must come first."""

    def __init__(self, contenders: list[Contender], rounds: int, turn_seconds: float) -> None:
        self.contenders = contenders
        self.rounds = rounds
        self.turn_seconds = turn_seconds
        self.samples = Report()
        self.checks: dict[str, Check] = {}

    def build(self, documents: list[Document]) -> None:
        for number in range(self.rounds):
            progress(f"indexing, round {number + 1}")
            for contender in rotate(self.contenders, number):
                build = contender.build(documents)
                cpu_us = build.cpu_seconds * 1e6 / len(documents)
                memory_bytes = build.memory_bytes / len(documents)
                self.samples.add(PER_DOCUMENT, "Indexing, CPU µs", contender.name, cpu_us)
                self.samples.add(PER_DOCUMENT, "Resident bytes", contender.name, memory_bytes)

    def restart(self, servers: list[TextServer], document_count: int) -> None:
        for server in servers:
            server.save()
        for number in range(self.rounds):
            progress(f"restart, round {number + 1}")
            for server in rotate(servers, number):
                cpu_us = server.restart(document_count) * 1e6 / document_count
                self.samples.add(PER_DOCUMENT, "A restart, CPU µs", server.name, cpu_us)

    def commands(self, section: str, kinds: Kinds) -> None:
        progress(f"{section}: warm-up")
        for kind, requests in kinds.items():
            self.checks[kind] = self.warm_up(requests)
        for number in range(self.rounds):
            progress(f"{section}: round {number + 1}")
            for kind in kinds:
                check = self.checks[kind]
                for contender in rotate(self.contenders, number):
                    if contender.name in check.matches:
                        cpu_us = self.take_turn(contender, check.requests)
                        self.samples.add(section, kind, contender.name, cpu_us)

    def warm_up(self, requests: list[Request]) -> Check:
        """Selects at least one request."""
        matches: dict[str, list[int]] = {}
        errors: dict[str, str] = {}
        for contender in self.contenders:
            if not contender.supports(requests[0]):
                continue
            try:
                counts = self.answer_for_one_turn(contender, requests)
            except ReplyError as error:
                errors[contender.name] = str(error)
                continue
            matches[contender.name] = counts
            requests = requests[: len(counts)]
        selected = {name: counts[: len(requests)] for name, counts in matches.items()}
        return Check(requests, selected, errors)

    def answer_for_one_turn(self, contender: Contender, requests: list[Request]) -> list[int]:
        counts = []
        with on_cpu(contender.caller_cpu):
            deadline = time.monotonic() + self.turn_seconds
            for request in requests:
                counts.append(contender.answer(request))
                if time.monotonic() >= deadline:
                    break
            contender.finish_writes()
        return counts

    def take_turn(self, contender: Contender, requests: list[Request]) -> float:
        """Returns the CPU microseconds per command."""
        commands = 0
        with on_cpu(contender.caller_cpu):
            deadline = time.monotonic() + self.turn_seconds
            cpu_before = contender.cpu_seconds()
            while commands == 0 or time.monotonic() < deadline:
                for request in requests:
                    contender.answer(request)
                    commands += len(request.commands)
            contender.finish_writes()
            cpu_seconds = contender.cpu_seconds() - cpu_before
        return cpu_seconds * 1e6 / commands


def rotate(items: Sequence[Item], round_number: int) -> list[Item]:
    """Lets another contender go first in each round."""
    first = round_number % len(items)
    return [*items[first:], *items[:first]]
