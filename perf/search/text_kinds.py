"""The kinds of commands that the text comparison measures."""

from collections.abc import Callable

from text_contender import Command, Request, TantivySearch
from text_documents import PRICE_LIMIT
from text_samples import RANGE_WIDTH, Sample

INDEX = "idx"
# A timeout would let a server return a partial result, or none.
OPTIONS = ("TIMEOUT", 0, "DIALECT", 2)
# tantivy's patterns are regular expressions. With `.`, it would compile an automaton for all of
# Unicode in each query.
LETTER = "[a-z0-9]"

# The requests of each kind, by its name.
Kinds = dict[str, list[Request]]


def queries(samples: list[Sample]) -> Kinds:
    return collect(samples, words, patterns, filters, listings, aggregations)


def writes(samples: list[Sample]) -> Kinds:
    return collect(samples, updates)


def collect(samples: list[Sample], *groups: Callable[[Sample], dict[str, Request]]) -> Kinds:
    kinds: Kinds = {}
    for group in groups:
        for sample in samples:
            for name, request in group(sample).items():
                kinds.setdefault(name, []).append(request)
    return kinds


def words(sample: Sample) -> dict[str, Request]:
    first = sample.first
    second = sample.second
    phrase = f'"{first} {second}"'
    return {
        "A rare word": search(sample.rare, TantivySearch(sample.rare)),
        "A common word": search(sample.common, TantivySearch(sample.common)),
        "Two words": search(f"{first} {second}", TantivySearch(f"+{first} +{second}")),
        "One of two words": search(f"{first}|{second}", TantivySearch(f"{first} {second}")),
        "An optional word": search(f"{first} ~{second}", TantivySearch(f"+{first} {second}")),
        "A phrase": search(phrase, TantivySearch(f"title:{phrase} body:{phrase}")),
        "Two words with SLOP 1": search(
            f"{first} {second}", TantivySearch(f"{phrase}~1"), "SLOP", 1, "INORDER"
        ),
        "A word in one field": search(
            f"@title:{sample.common}", TantivySearch(f"title_stems:{sample.common}")
        ),
    }


def patterns(sample: Sample) -> dict[str, Request]:
    word = sample.rare
    start = word[:4]
    middle = word[2:6]
    end = word[-4:]
    wildcard = f"{word[0]}?{word[2:4]}*{word[-1]}"
    misspelled = f"{word[:3]}{word[4:]}"
    spellcheck = ("FT.SPELLCHECK", INDEX, misspelled)
    return {
        "A prefix": search_pattern(f"{start}*", f"{start}*"),
        "A suffix": search_pattern(f"*{end}", f"*{end}"),
        "An infix": search_pattern(f"*{middle}*", f"*{middle}*"),
        "A wildcard": search_pattern(f"w'{wildcard}'", wildcard),
        "Fuzzy, one edit": search(f"%{misspelled}%", TantivySearch(misspelled, edits=1)),
        "Fuzzy, two edits": search(f"%%{misspelled}%%", TantivySearch(misspelled, edits=2)),
        "FT.SPELLCHECK": Request([spellcheck]),
    }


def filters(sample: Sample) -> dict[str, Request]:
    word = sample.common
    category = sample.category
    sku_start = sample.sku[:-1]
    low = sample.price
    high = low + RANGE_WIDTH - 1
    half = PRICE_LIMIT // 2
    return {
        "A rare tag": search(f"@sku:{{{sample.sku}}}", TantivySearch(f"sku:{sample.sku}")),
        "A common tag": search(f"@category:{{{category}}}", TantivySearch(f"category:{category}")),
        "A tag's prefix": search(
            f"@sku:{{{sku_start}*}}", TantivySearch(f"sku:/{sku_start}{LETTER}*/")
        ),
        "A range of 1 %": search(
            f"@price:[{low} {high}]", TantivySearch(f"price:[{low} TO {high}]")
        ),
        "Word, tag and range": search(
            f"{word} @category:{{{category}}} @price:[0 {half}]",
            TantivySearch(f"+{word} +category:{category} +price:[0 TO {half}]"),
        ),
        "A negation": search(
            f"{sample.rare} -@category:{{{category}}}",
            TantivySearch(f"+{sample.rare} -category:{category}"),
        ),
        "Only a negation": search(f"-{word}", TantivySearch(f"* -{word}")),
    }


def listings(sample: Sample) -> dict[str, Request]:
    tag = f"@category:{{{sample.category}}}"
    term = f"category:{sample.category}"
    return {
        # tantivy's Python package cannot count matches without ranking them.
        "`*` with LIMIT 0 0": search("*", None, "LIMIT", 0, 0),
        "`*`": search("*", TantivySearch("*")),
        "`*` by price": search("*", TantivySearch("*", sort_by="price"), "SORTBY", "price"),
        "A tag by price": search(tag, TantivySearch(term, sort_by="price"), "SORTBY", "price"),
        "`*` by a SORTABLE tag": search(
            "*", TantivySearch("*", sort_by="category"), "SORTBY", "category"
        ),
        "1,000 results": search(tag, TantivySearch(term, limit=1000), "LIMIT", 0, 1000),
    }


def aggregations(sample: Sample) -> dict[str, Request]:
    tag = f"@category:{{{sample.category}}}"
    group = ("GROUPBY", 1, "@category", "REDUCE", "COUNT", 0, "AS", "documents")
    load = ("LOAD", 1, "@price")
    sort = ("SORTBY", 2, "@price", "DESC", "MAX", 10)
    apply = ("APPLY", "@price * 2", "AS", "doubled")
    keep_few = ("FILTER", f"@doubled < {2 * RANGE_WIDTH}")
    return {
        "GROUPBY, 45 groups": aggregate("*", TantivySearch("*", group_by="category"), *group),
        "FT.AGGREGATE with SORTBY": aggregate(tag, None, *load, *sort),
        "FT.AGGREGATE with APPLY and FILTER": aggregate(tag, None, *load, *apply, *keep_few),
    }


def updates(sample: Sample) -> dict[str, Request]:
    # The price alternates, because a server may skip a write that changes nothing. No other
    # document has a price this high, so a query matches only if it sees the write.
    alternation: list[Command] = []
    for price in (sample.price + PRICE_LIMIT, sample.price + 2 * PRICE_LIMIT):
        alternation.append(("HSET", sample.key, "price", price))
        alternation.append(("FT.SEARCH", INDEX, f"@price:[{price} {price}]", *OPTIONS))
    increment = ("HINCRBY", sample.key, "views", 1)
    return {
        "HINCRBY of a field that is not indexed": Request([increment]),
        "HSET and a query, in turn": Request(alternation),
    }


def search(query: str, tantivy: TantivySearch | None, *arguments: str | int) -> Request:
    command = ("FT.SEARCH", INDEX, query, *arguments, *OPTIONS)
    return Request([command], tantivy)


def search_pattern(query: str, glob: str) -> Request:
    regex = glob.replace("?", LETTER).replace("*", f"{LETTER}*")
    return search(query, TantivySearch(f"title:/{regex}/ body:/{regex}/"))


def aggregate(query: str, tantivy: TantivySearch | None, *steps: str | int) -> Request:
    command = ("FT.AGGREGATE", INDEX, query, *steps, *OPTIONS)
    return Request([command], tantivy)
