"""Draws the words, tags and prices of the queries from the documents, with a fixed seed."""

import random
from collections import Counter
from dataclasses import dataclass
from itertools import pairwise

from text_documents import PRICE_LIMIT, SEED, STOP_WORDS, Document

SAMPLES = 40
# Words are ranked in the first documents only, so all larger runs ask for the same words.
RANKED_DOCUMENTS_MAX = 10_000
COMMON_TAGS = 5
# A shorter word leaves too little for a pattern, and two edits turn it into too many others.
RARE_WORD_LETTERS_MIN = 7
RARE_WORD_OCCURRENCES_MAX = 3
COMMON_WORD_LETTERS_MIN = 4
RANGE_WIDTH = PRICE_LIMIT // 100


@dataclass(frozen=True)
class Sample:
    """The values for one query of each kind. `first` and `second` are a frequent phrase."""

    rare: str
    common: str
    first: str
    second: str
    category: str
    sku: str
    price: int
    key: str


def draw(documents: list[Document]) -> list[Sample]:
    words: Counter[str] = Counter()
    phrases: Counter[tuple[str, str]] = Counter()
    categories: Counter[str] = Counter()
    for document in documents[:RANKED_DOCUMENTS_MAX]:
        body = document.body.split()
        words.update(filter(is_searchable, body))
        phrases.update(pair for pair in pairwise(body) if all(map(is_searchable, pair)))
        categories[document.category] += 1

    # A slow kind uses only the first samples, so those must not be the most frequent words.
    generator = random.Random(SEED)
    common_words = generator.sample(words.most_common(SAMPLES), SAMPLES)
    common_phrases = generator.sample(phrases.most_common(SAMPLES), SAMPLES)
    common_tags = [tag for tag, _ in categories.most_common(COMMON_TAGS)]
    rare_words = [word for word, count in words.items() if is_rare(word, count)]
    rare_words = generator.sample(rare_words, SAMPLES)

    samples = []
    for number, document in enumerate(generator.sample(documents, SAMPLES)):
        common, _ = common_words[number]
        (first, second), _ = common_phrases[number]
        sample = Sample(
            rare=rare_words[number],
            common=common,
            first=first,
            second=second,
            category=common_tags[number % len(common_tags)],
            sku=document.sku,
            price=document.price % (PRICE_LIMIT - RANGE_WIDTH),
            key=document.key,
        )
        samples.append(sample)
    return samples


def is_searchable(word: str) -> bool:
    return len(word) >= COMMON_WORD_LETTERS_MIN and word.isalpha() and word not in STOP_WORDS


def is_rare(word: str, occurrences: int) -> bool:
    return len(word) >= RARE_WORD_LETTERS_MIN and occurrences <= RARE_WORD_OCCURRENCES_MAX
