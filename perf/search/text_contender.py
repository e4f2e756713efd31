"""What the text comparison asks of a server or a library."""

from dataclasses import dataclass
from typing import Protocol

from text_documents import Document

Command = tuple[str | int, ...]


@dataclass(frozen=True)
class TantivySearch:
    """A query in tantivy's syntax. A word without a field is looked up by its stem."""

    query: str
    limit: int = 10
    sort_by: str | None = None
    group_by: str | None = None
    # If this is not 0, a word without a field is fuzzy instead.
    edits: int = 0


@dataclass(frozen=True)
class Request:
    """The commands for a server, and tantivy's equivalent if there is one."""

    commands: list[Command]
    tantivy: TantivySearch | None = None


@dataclass(frozen=True)
class Build:
    """The cost of indexing all documents."""

    cpu_seconds: float
    memory_bytes: int


class Contender(Protocol):
    name: str
    version: str
    # The CPU on which the caller of `answer` must run.
    caller_cpu: int

    def build(self, documents: list[Document]) -> Build:
        """Discards all data, and indexes `documents`."""

    def supports(self, request: Request) -> bool: ...

    def answer(self, request: Request) -> int:
        """Returns the number of matches. Raises `ReplyError` if a server rejects a command."""

    def finish_writes(self) -> None:
        """Waits until the index has all earlier writes."""

    def cpu_seconds(self) -> float:
        """Returns the CPU time of all threads so far."""
