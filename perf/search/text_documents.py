"""The documents of the text comparison, which are the same in every run.

They are the entries of WordNet 3.0 (Copyright 2006 by Princeton University, under the WordNet
licence), from Debian's package wordnet-base. The manual page wndb(5) describes the files.
"""

import random
import re
from dataclasses import dataclass
from pathlib import Path

WORDNET = Path("/usr/share/wordnet")
DATA_FILES = ("data.noun", "data.verb", "data.adj", "data.adv")
SEED = 1
PRICE_LIMIT = 100_000
DOCUMENTS_PER_SKU = 10

# The default list of FT.CREATE.
STOP_WORDS = (
    *("a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is"),
    *("it", "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there"),
    *("these", "they", "this", "to", "was", "will", "with"),
)


class MissingWordNetError(Exception):
    pass


@dataclass(frozen=True, slots=True)
class Entry:
    """A set of synonyms, its definition and examples, and one of WordNet's 45 categories."""

    title: str
    body: str
    category: str


@dataclass(frozen=True, slots=True)
class Document:
    """An entry with a rare tag, and a price that is uniform below `PRICE_LIMIT`."""

    key: str
    title: str
    body: str
    category: str
    sku: str
    price: int

    def fields(self) -> dict[str, str | int]:
        return {
            "title": self.title,
            "body": self.body,
            "category": self.category,
            "sku": self.sku,
            "price": self.price,
        }


def load(count: int, directory: Path) -> list[Document]:
    """Returns WordNet's entries in random order, followed by derived ones if it has too few."""
    entries = read_entries(directory)
    generator = random.Random(SEED)
    generator.shuffle(entries)
    documents = []
    for number in range(count):
        entry = entries[number] if number < len(entries) else derive(entries, generator)
        document = Document(
            key=f"doc:{number}",
            title=entry.title,
            body=entry.body,
            category=entry.category,
            # The long common prefix is typical of identifiers, and hard for a prefix query.
            sku=f"article{number // DOCUMENTS_PER_SKU:07d}",
            price=generator.randrange(PRICE_LIMIT),
        )
        documents.append(document)
    return documents


def read_entries(directory: Path) -> list[Entry]:
    entries = []
    for name in DATA_FILES:
        path = directory / name
        if not path.is_file():
            raise MissingWordNetError(
                f"{path} is missing: install Debian's package wordnet-base, or use --wordnet"
            )
        for line in path.read_text().splitlines():
            is_licence = line.startswith(" ")
            if not is_licence:
                entries.append(parse_entry(line))
    return entries


def parse_entry(line: str) -> Entry:
    head, _, gloss = line.partition(" | ")
    _offset, category, _part_of_speech, count_hex, *rest = head.split()
    # Each synonym is followed by a number. An adjective can end in a marker such as "(p)".
    marked_synonyms = rest[: 2 * int(count_hex, 16) : 2]
    synonyms = [synonym.partition("(")[0] for synonym in marked_synonyms]
    title = normalize(" ".join(synonyms))
    return Entry(title, normalize(gloss), f"category{category}")


def normalize(text: str) -> str:
    """Removes case and punctuation, so that all tokenizers find the same words."""
    words = re.findall(r"[a-z0-9]+", text.lower())
    return " ".join(words)


def derive(entries: list[Entry], generator: random.Random) -> Entry:
    """Joins halves of two definitions, which keeps the frequencies of words and most phrases."""
    first, second = generator.sample(entries, 2)
    first_words = first.body.split()
    second_words = second.body.split()
    start = first_words[: len(first_words) // 2]
    end = second_words[len(second_words) // 2 :]
    return Entry(first.title, " ".join(start + end), first.category)
