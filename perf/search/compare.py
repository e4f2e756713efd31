"""Compares Ringfort's vector search with hnswlib, usearch and Redis's vector sets on one CPU."""

import argparse
import datetime
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from statistics import quantiles

import dataset
import numpy as np
from dataset import Dataset, kth_similarities, recall
from indexes import (
    EF_CONSTRUCTION,
    Hnswlib,
    Index,
    M,
    Ringfort,
    Usearch,
    VectorSet,
    create_index,
    wait_until_indexed,
)
from process import Server, encode, on_cpu, output
from report import PERF, Report, machine, progress, rate_at

PARTS = ("knn", "restart", "filter", "replace", "text", "fulltext")
WIDTHS = (10, 15, 20, 30, 40, 60, 80, 120, 160, 240, 360)
# The widths of the parts other than `knn`.
FEW_WIDTHS = (20, 60, 160)
RECALLS = (0.95, 0.99)
DOCUMENTS = 1_000_000
TEXT_QUERIES = 200


def main() -> None:
    options = parse_options()
    directory = options.out or PERF / "out"
    if set(options.only) != {"fulltext"}:
        directory = compare_vectors(options)
    if "fulltext" in options.only and options.ringfort:
        compare_text(options, directory)


def compare_vectors(options: argparse.Namespace) -> Path:
    """Runs the parts other than `fulltext`, and returns the directory of their report."""
    options.cache.mkdir(parents=True, exist_ok=True)
    data = dataset.load(options.cache)
    run = Run(options, data)
    if set(options.only) - {"text", "fulltext"}:
        run.measure_vectors()
    if "text" in options.only and options.ringfort:
        run.measure_text()
    is_full = options.ringfort and set(options.only) == set(PARTS) and options.rounds >= 3
    default_directory = PERF / ("results" if is_full and run.has_peer_server else "out")
    directory: Path = options.out or default_directory
    print(run.report.write(directory, introduction(options)).read_text())
    return directory


def compare_text(options: argparse.Namespace, directory: Path) -> None:
    """Starts a new process, because the vector libraries' threads would count as tantivy's."""
    # The report quotes this command, and relative paths are valid in any checkout.
    command = [sys.executable, "-B", os.path.relpath(PERF / "search" / "compare_text.py")]
    binary = shutil.which(options.ringfort) or options.ringfort
    command += ["--ringfort", os.path.join(os.curdir, os.path.relpath(binary))]
    command += ["--out", os.path.relpath(directory)]
    command += ["--rounds", str(options.rounds)]
    command += ["--server-cpu", str(options.server_cpu)]
    command += ["--load-cpu", str(options.load_cpu)]
    command += shlex.split(options.fulltext_args)
    status = subprocess.call(command)
    if status != 0:
        sys.exit(status)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--ringfort", metavar="PATH", help="the binary; without it, only the peers are measured")
    add("--only-peers", dest="ringfort", action="store_const", const=None, help="skip Ringfort")
    add("--peer", metavar="NAME=COMMAND", action="append", default=[], help="a server with VADD")
    add("--only-named-peers", action="store_true", help="ignore redis-server on PATH")
    add("--only", metavar="PARTS", default=",".join(PARTS), help="default: %(default)s")
    add("--fulltext-args", metavar="ARGS", default="", help="more options for compare_text.py")
    add("--rounds", type=int, default=5, help="default: %(default)s")
    add("--quick", dest="rounds", action="store_const", const=1, help="one round")
    add("--server-cpu", type=int, default=min(os.sched_getaffinity(0)))
    add("--load-cpu", type=int, default=max(os.sched_getaffinity(0)))
    add("--port", type=int, default=18600, help="the first server's port (default: %(default)s)")
    add("--cache", type=Path, required=True, help="the directory of embeddings and peers' indexes")
    add("--out", type=Path, help="the directory of the report")
    options = parser.parse_args()
    options.only = options.only.split(",")
    if unknown := set(options.only) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    options.peer += [
        peer.strip() for peer in os.environ.get("PEERS", "").split(";") if peer.strip()
    ]
    if not options.peer and not options.only_named_peers and shutil.which("redis-server"):
        options.peer = ["redis=redis-server"]
    options.cache = options.cache.resolve()
    return options


class Run:
    def __init__(self, options: argparse.Namespace, data: Dataset) -> None:
        self.options, self.data = options, data
        self.report = Report()
        self.kth = kth_similarities(data.indexed, data.queries)
        self.has_peer_server = False
        os.sched_setaffinity(0, {options.load_cpu})

    def measure_vectors(self) -> None:
        with ExitStack() as stack:
            ringfort = None
            if self.options.ringfort:
                ringfort = self.build_ringfort(stack.enter_context(self.ringfort_server()))
            if "knn" in self.options.only:
                with ExitStack() as peers:
                    self.measure_knn([*([ringfort] if ringfort else []), *self.load_peers(peers)])
            # `replace` comes last, because it changes the vectors.
            for part, measure in (
                ("restart", self.measure_restart),
                ("filter", self.measure_filters),
                ("replace", self.measure_replacement),
            ):
                if ringfort and part in self.options.only:
                    progress(part)
                    measure(ringfort)

    @contextmanager
    def server(self, command: list[str], number: int, directory: Path) -> Iterator[Server]:
        server = Server(command, self.options.port + number, self.options.server_cpu, directory)
        try:
            server.start()
            yield server
        finally:
            server.stop()

    @contextmanager
    def ringfort_server(self) -> Iterator[Server]:
        command = [self.options.ringfort, "--workers", "1"]
        with tempfile.TemporaryDirectory() as path, self.server(command, 0, Path(path)) as server:
            yield server

    def on_server_cpu(self) -> AbstractContextManager[None]:
        """Moves this process to the servers' CPU, for the libraries that run in it."""
        return on_cpu(self.options.server_cpu)

    def build_ringfort(self, server: Server) -> Ringfort:
        progress("building Ringfort's index")

        def memory() -> tuple[int, int]:
            return int(server.info("used_memory") or 0), server.rss_bytes()

        before = memory()
        index = Ringfort(server, self.data.indexed)
        server.wait_until_idle()
        self.add_build(index)
        for name, old, new in zip(("used_memory", "RSS"), before, memory(), strict=True):
            ratio = (new - old) / self.data.indexed.nbytes
            self.report.add("Memory", f"growth of {name}, MB", index.name, (new - old) / 1e6)
            self.report.add("Memory", f"growth of {name} / raw vectors", index.name, ratio)
        return index

    def load_peers(self, stack: ExitStack) -> list[Index]:
        progress("loading or building the peers' indexes")
        cache, vectors = self.options.cache, self.data.indexed
        with self.on_server_cpu():
            peers: list[Index] = [Hnswlib(vectors, cache), Usearch(vectors, cache)]
        for number, peer in enumerate(self.options.peer, 1):
            name, _, command_line = peer.partition("=")
            command = shlex.split(command_line)
            version = re.search(r"v=(\S+)", output(command[0], "--version"))
            name += f" {version[1]}" if version else ""
            directory = cache / name.replace(" ", "-")
            directory.mkdir(exist_ok=True)
            server = stack.enter_context(self.server(command, number, directory))
            if server.call("COMMAND", "INFO", "VADD") == [None]:
                progress(f"skipping {name}, which has no vector sets")
                continue
            peers.append(VectorSet(name, server, vectors, directory / "dump.rdb"))
            self.has_peer_server = True
        for index in peers:
            self.add_build(index)
        return peers

    def add_build(self, index: Index) -> None:
        self.report.add("Build", "seconds", index.name, index.build.wall_seconds)
        self.report.add("Build", "CPU seconds", index.name, index.build.cpu_seconds)

    def measure_knn(self, indexes: list[Index]) -> None:
        queries, samples = self.data.queries, Report()
        for number in range(self.options.rounds):
            progress(f"knn, round {number + 1}")
            first = number % len(indexes)
            for ef in WIDTHS:
                for index in indexes[first:] + indexes[:first]:
                    with ExitStack() as stack:
                        if isinstance(index, Hnswlib | Usearch):
                            stack.enter_context(self.on_server_cpu())
                        found, elapsed = index.search(queries, ef)
                    for section, value in (
                        ("Recall", recall(found, self.data.indexed, queries, self.kth)),
                        ("Queries per CPU second", len(queries) / elapsed.cpu_seconds),
                        ("Queries per second", len(queries) / elapsed.wall_seconds),
                    ):
                        samples.add(section, f"ef {ef}", index.name, value)

        recalls = samples.sections["Recall"]
        for section in ("Queries per CPU second", "Queries per second"):
            rates = samples.sections[section]
            for number in range(self.options.rounds):
                curves = {
                    name: [(recalls[ef][name][number], rates[ef][name][number]) for ef in rates]
                    for name in (index.name for index in indexes)
                }
                for target in RECALLS:
                    at_target = {name: rate_at(curve, target) for name, curve in curves.items()}
                    self.add_rates(f"{section} at equal recall", f"recall {target}", at_target)
        self.report.sections |= samples.sections
        for index in indexes:
            self.report.curves[index.name] = [
                (
                    samples.median("Recall", ef, index.name),
                    samples.median("Queries per CPU second", ef, index.name),
                )
                for ef in recalls
            ]

    def add_rates(self, section: str, figure: str, rates: dict[str, float | None]) -> None:
        own = rates.get(Ringfort.name)
        for name, rate in rates.items():
            if rate:
                self.report.add(section, figure, name, rate)
            if rate and own and name != Ringfort.name:
                self.report.add(section, f"{figure}, Ringfort / peer", name, own / rate)

    def measure_restart(self, index: Ringfort) -> None:
        def add(figure: str, value: float) -> None:
            self.report.add("Restart", figure, index.name, value)

        def add_recall(when: str) -> None:
            found, _ = index.search(self.data.queries, FEW_WIDTHS[1])
            value = recall(found, self.data.indexed, self.data.queries, self.kth)
            add(f"recall at ef {FEW_WIDTHS[1]} {when}", value)

        add_recall("before")
        start = time.perf_counter()
        index.server.call("SAVE")
        add("SAVE, seconds", time.perf_counter() - start)
        for _ in range(self.options.rounds):
            index.server.stop()
            start = time.perf_counter()
            index.server.start()
            wait_until_indexed(index.server)
            index.search(self.data.queries[:1], FEW_WIDTHS[1])
            seconds = time.perf_counter() - start
            add("until the complete index answers a query, seconds", seconds)
            add("restart / build", seconds / index.build.wall_seconds)
        add_recall("after")

    def measure_filters(self, index: Ringfort) -> None:
        rows, queries = np.arange(len(self.data.indexed)), self.data.queries
        groups = {"1 %": ("rare", rows[1::100]), "50 %": ("common", rows[::2])}
        for tag, members in groups.values():
            index.server.load(encode("HSET", f"doc:{row}", "group", tag) for row in members)
        wait_until_indexed(index.server)
        index.server.wait_until_idle()
        for selectivity, (tag, members) in groups.items():
            kth = kth_similarities(self.data.indexed[members], queries)
            allowed = set(members.tolist())
            for ef in FEW_WIDTHS * self.options.rounds:
                found, elapsed = index.search(queries, ef, f"(@group:{{{tag}}})")
                if not all(allowed.issuperset(answer) for answer in found):
                    raise RuntimeError(f"a result lacks the tag {tag}")
                for column, value in (
                    ("recall", recall(found, self.data.indexed, queries, kth)),
                    ("queries per CPU second", len(queries) / elapsed.cpu_seconds),
                ):
                    self.report.add("Filtered KNN", f"{selectivity}, ef {ef}", column, value)

    def measure_replacement(self, index: Ringfort) -> None:
        def add_recalls(column: str, vectors: dataset.Vectors) -> None:
            kth = kth_similarities(vectors, self.data.queries)
            for ef in FEW_WIDTHS:
                found, _ = index.search(self.data.queries, ef)
                value = recall(found, vectors, self.data.queries, kth)
                self.report.add("Recall when half is replaced", f"ef {ef}", column, value)

        old, new = self.data.indexed, self.data.replacements
        add_recalls("before", old)
        index.write(new)
        index.server.wait_until_idle()
        add_recalls("after", np.concatenate([new, old[len(new) :]]))

    def measure_text(self) -> None:
        progress("text")
        with self.ringfort_server() as server:
            sentences = self.data.sentences
            create_index(server, "tag TAG body TEXT")
            tags = random.Random(2).choices(range(1000), k=DOCUMENTS)
            server.load(
                encode("HSET", f"doc:{n}", "tag", f"t{tag}", "body", sentences[n % len(sentences)])
                for n, tag in enumerate(tags)
            )
            wait_until_indexed(server)
            server.wait_until_idle()
            for kind, texts in [*text_queries(sentences).items()] * self.options.rounds:
                latencies, matches = [], 0
                for text in texts:
                    start = time.perf_counter()
                    matches += server.call("FT.SEARCH", "idx", text, "DIALECT", 2)[0]
                    latencies.append((time.perf_counter() - start) * 1e6)
                percentiles = quantiles(latencies, n=100, method="inclusive")
                for column, value in (
                    ("mean matches", matches / len(texts)),
                    ("median, µs", percentiles[49]),
                    ("99th percentile, µs", percentiles[98]),
                ):
                    self.report.add(f"Latency on {DOCUMENTS:,} documents", kind, column, value)


def text_queries(sentences: list[str]) -> dict[str, list[str]]:
    """Returns queries of each kind. No stop word has more than five letters."""

    def is_term(word: str) -> bool:
        return len(word) > 5 and word.isalpha()

    counts = Counter(word for text in sentences for word in text.split() if is_term(word))
    ranked = [word for word, _ in counts.most_common()]
    common, rare = ranked[:TEXT_QUERIES], ranked[5000 : 5000 + TEXT_QUERIES]
    starts = (text.split()[:2] for text in sentences)
    pairs = [" ".join(pair) for pair in starts if all(map(is_term, pair))][:TEXT_QUERIES]
    return {
        "one tag of 1,000": [f"@tag:{{t{n}}}" for n in range(TEXT_QUERIES)],
        "a rare word": rare,
        "a common word": common,
        "two words": pairs,
        "a phrase of two words": [f'"{pair}"' for pair in pairs],
        "a prefix of four letters": [f"{word[:4]}*" for word in rare],
        "a tag and a common word": [f"@tag:{{t{n}}} {word}" for n, word in enumerate(common)],
    }


def introduction(options: argparse.Namespace) -> str:
    return f"""# Search, {datetime.date.today()}

{machine()}

Interleaved rounds: {options.rounds}. Cells show the median (minimum–maximum). Ratios are computed \
within each round. Each index is built once; a peer's build time is from the run that cached it.

The vectors are {dataset.INDEXED:,} embeddings ({dataset.DIMENSION} × float32) of the shortest \
definitions and examples in WordNet 3.0 (Copyright 2006 by Princeton University). The model is \
all-MiniLM-L6-v2 with 8-bit weights. Each of {dataset.QUERIES:,} other sentences is a query for \
its {dataset.K} nearest vectors by cosine distance. All indexes have M {M} and ef_construction \
{EF_CONSTRUCTION}, and run on CPU {options.server_cpu}.

hnswlib and usearch answer all queries in one library call. The servers receive them in one \
pipeline, so their times include the protocol. Rates at equal recall are interpolated between the \
measured values of ef. Tag and text queries are sent one at a time, and return the first ten \
documents; the documents repeat the same {dataset.SENTENCES:,} sentences."""


if __name__ == "__main__":
    main()
