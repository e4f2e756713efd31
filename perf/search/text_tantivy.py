"""tantivy as the reference of the text comparison. It runs in this process, without a network.

A server indexes each word and its stem. A field of tantivy has only one of the two, so each TEXT
field becomes two fields: `body` for phrases, patterns and fuzzy words, and `body_stems`.
"""

import json
import shutil
import time
from importlib.metadata import version
from pathlib import Path
from typing import Any

import tantivy
from process import on_cpu
from text_contender import Build, Request, TantivySearch
from text_documents import STOP_WORDS, Document

WORD_FIELDS = ["title", "body"]
STEM_FIELDS = ["title_stems", "body_stems"]
GROUPS_MAX = 100


class Tantivy:
    """Keeps its index in `directory`, which `build` creates or empties."""

    name = "tantivy"

    def __init__(self, directory: Path, cpu: int) -> None:
        self.version = f"the Python package {version('tantivy')}"
        self.directory = directory
        self.caller_cpu = cpu

    def build(self, documents: list[Document]) -> Build:
        """Reports the size of the index's files as its memory, because tantivy maps them.

        The growth of this process would mostly measure Python's objects.
        """
        encoded = [encode_json(document) for document in documents]
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir()
        with on_cpu(self.caller_cpu):
            self.index = create_index(self.directory)
            cpu_before = self.cpu_seconds()
            writer = self.index.writer(num_threads=1)
            for text in encoded:
                writer.add_json(text)
            writer.commit()
            writer.wait_merging_threads()
            self.index.reload()
            cpu_seconds = self.cpu_seconds() - cpu_before
        self.searcher = self.index.searcher()
        file_bytes = sum(path.stat().st_size for path in self.directory.iterdir())
        return Build(cpu_seconds, file_bytes)

    def supports(self, request: Request) -> bool:
        return request.tantivy is not None

    def answer(self, request: Request) -> int:
        search = request.tantivy
        assert search is not None
        query = self.parse(search)
        if search.group_by:
            terms = {"field": search.group_by, "size": GROUPS_MAX}
            groups = self.searcher.aggregate(query, {"groups": {"terms": terms}})
            return len(groups["groups"]["buckets"])
        # The package's type stubs lack the result's count.
        result: Any = self.searcher.search(
            query, search.limit, count=True, order_by_field=search.sort_by, order=tantivy.Order.Asc
        )
        # A server returns the documents' fields too.
        for _score, address in result.hits:
            self.searcher.doc(address)
        return int(result.count)

    def parse(self, search: TantivySearch) -> tantivy.Query:
        if not search.edits:
            return self.index.parse_query(search.query, STEM_FIELDS, allow_regexes=True)
        # The word is not a prefix, and swapping two letters counts as two edits.
        fuzziness = (False, search.edits, False)
        fuzzy_fields = dict.fromkeys(WORD_FIELDS, fuzziness)
        return self.index.parse_query(search.query, WORD_FIELDS, fuzzy_fields=fuzzy_fields)

    def finish_writes(self) -> None:
        pass

    def cpu_seconds(self) -> float:
        return time.process_time()


def create_index(directory: Path) -> tantivy.Index:
    schema = tantivy.SchemaBuilder()
    for field in WORD_FIELDS:
        schema.add_text_field(field, stored=True, tokenizer_name="words")
    for field in STEM_FIELDS:
        schema.add_text_field(field, tokenizer_name="stems")
    schema.add_text_field("key", stored=True, tokenizer_name="raw", index_option="basic")
    schema.add_text_field("sku", stored=True, tokenizer_name="raw", index_option="basic")
    schema.add_text_field(
        "category", stored=True, fast=True, tokenizer_name="raw", index_option="basic"
    )
    schema.add_integer_field("price", stored=True, indexed=True, fast=True)
    index = tantivy.Index(schema.build(), str(directory))
    # Otherwise, a thread would watch the directory and add to the measured CPU time.
    index.config_reader(reload_policy="manual")
    index.register_tokenizer("words", word_analyzer().build())
    stem_analyzer = word_analyzer().filter(tantivy.Filter.stemmer("english"))
    index.register_tokenizer("stems", stem_analyzer.build())
    return index


def word_analyzer() -> tantivy.TextAnalyzerBuilder:
    builder = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.simple())
    builder = builder.filter(tantivy.Filter.lowercase())
    return builder.filter(tantivy.Filter.custom_stopword(list(STOP_WORDS)))


def encode_json(document: Document) -> str:
    fields = document.fields()
    fields["key"] = document.key
    fields["title_stems"] = document.title
    fields["body_stems"] = document.body
    return json.dumps(fields)
