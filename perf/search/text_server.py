"""A server with the FT.* commands as a contender of the text comparison."""

from itertools import chain
from typing import Any

from process import ReplyError, Server, encode, wait_until
from text_contender import Build, Command, Request
from text_documents import Document
from text_kinds import INDEX, OPTIONS

SCHEMA = "title TEXT body TEXT category TAG SORTABLE sku TAG price NUMERIC"
# Polling FT.INFO costs the server CPU time, which counts towards the build.
POLL_SECONDS = 0.05


class UnusableServerError(Exception):
    pass


class TextServer:
    """Uses a running server, and restarts it. The caller stops it."""

    def __init__(self, name: str, server: Server, caller_cpu: int) -> None:
        self.name = name
        self.server = server
        self.caller_cpu = caller_cpu
        try:
            server.call("FT._LIST")
        except ReplyError as error:
            raise UnusableServerError(f"{name} has no search module: {error}") from error
        self.version = self.read_version()

    def read_version(self) -> str:
        if version := self.server.info("ringfort_version"):
            return f"Ringfort {version}"
        parts = [f"redis_version {self.server.info('redis_version')}"]
        for module in self.server.call("MODULE", "LIST"):
            fields = as_map(module)
            parts.append(f"{fields[b'name'].decode()} {fields[b'ver']}")
        return ", ".join(parts)

    def build(self, documents: list[Document]) -> Build:
        # A new process has no freed memory that the documents could reuse.
        self.server.stop()
        self.server.start()
        self.server.call(*f"FT.CREATE {INDEX} ON HASH PREFIX 1 doc: SCHEMA {SCHEMA}".split())
        self.wait_until_indexed(0)
        rss_before = self.server.rss_bytes()
        cpu_before = self.cpu_seconds()
        self.server.load(map(encode_hset, documents))
        self.wait_until_indexed(len(documents))
        self.server.wait_until_idle()
        cpu_seconds = self.cpu_seconds() - cpu_before
        return Build(cpu_seconds, self.server.rss_bytes() - rss_before)

    def save(self) -> None:
        self.server.call("SAVE")

    def restart(self, document_count: int) -> float:
        """Returns the CPU seconds to load the last snapshot and complete the index."""
        self.server.stop()
        self.server.start()
        self.wait_until_indexed(document_count)
        return self.cpu_seconds()

    def wait_until_indexed(self, document_count: int) -> None:
        def has_scanned() -> bool:
            fields = as_map(self.server.call("FT.INFO", INDEX))
            return float(fields[b"indexing"]) == 0

        wait_until(has_scanned, f"the index of {self.name}", POLL_SECONDS)
        reply = self.server.call("FT.SEARCH", INDEX, "*", "LIMIT", 0, 0, *OPTIONS)
        if reply[0] != document_count:
            raise UnusableServerError(
                f"{self.name} indexed {reply[0]} documents instead of {document_count}"
            )

    def supports(self, request: Request) -> bool:
        return True

    def answer(self, request: Request) -> int:
        matches = 0
        for command in request.commands:
            reply = self.server.call(*command)
            matches += count_matches(command, reply)
        return matches

    def finish_writes(self) -> None:
        # Ringfort indexes in the background, and a query waits for that.
        self.server.call("FT.SEARCH", INDEX, "@sku:{absent}", *OPTIONS)

    def cpu_seconds(self) -> float:
        return self.server.cpu_seconds()


def encode_hset(document: Document) -> bytes:
    fields = chain.from_iterable(document.fields().items())
    return encode("HSET", document.key, *fields)


def count_matches(command: Command, reply: Any) -> int:
    """Counts documents, rows or suggestions. For a write, returns its integer reply."""
    match command[0]:
        case "FT.SEARCH":
            return int(reply[0])
        case "FT.AGGREGATE":
            # The count that precedes the rows is not reliable in RediSearch.
            return len(reply) - 1
        case "FT.SPELLCHECK":
            return sum(len(suggestions) for _label, _term, suggestions in reply)
        case _:
            return int(reply)


def as_map(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))
