"""The compared HNSW indexes, all with the cosine distance on float32 and the same parameters.

A peer is built once. Its index and its build time are cached under its name and version.
"""

import json
import time
from collections.abc import Callable
from dataclasses import asdict
from importlib.metadata import version
from pathlib import Path
from typing import Any, Protocol

import hnswlib
import numpy as np
import usearch.index
from dataset import DIMENSION, K, Vectors
from process import Elapsed, Server, Stopwatch, encode, wait_until

M = 16
EF_CONSTRUCTION = 200

# The rows that each query found, and the time for all queries.
Answers = tuple[list[list[int]], Elapsed]


class Index(Protocol):
    name: str
    build: Elapsed

    def search(self, queries: Vectors, ef: int) -> Answers: ...


def build_once(path: Path, build: Callable[[], Elapsed]) -> Elapsed:
    """Calls `build`, which saves an index at `path`, unless that has been done before."""
    record = path.with_name(f"{path.name}.json")
    if not (record.exists() and path.exists()):
        record.write_text(json.dumps(asdict(build())))
    return Elapsed(**json.loads(record.read_text()))


class Hnswlib:
    def __init__(self, vectors: Vectors, cache: Path) -> None:
        self.name = f"hnswlib {version('hnswlib')}"
        path = cache / self.name.replace(" ", "-")

        def build() -> Elapsed:
            index = hnswlib.Index("cosine", DIMENSION)
            index.init_index(len(vectors), M=M, ef_construction=EF_CONSTRUCTION)
            stopwatch = Stopwatch(time.process_time)
            index.add_items(vectors, num_threads=1)
            elapsed = stopwatch.elapsed()
            index.save_index(str(path))
            return elapsed

        self.build = build_once(path, build)
        self.index = hnswlib.Index("cosine", DIMENSION)
        self.index.load_index(str(path))

    def search(self, queries: Vectors, ef: int) -> Answers:
        self.index.set_ef(ef)
        stopwatch = Stopwatch(time.process_time)
        rows, _ = self.index.knn_query(queries, K, num_threads=1)
        elapsed = stopwatch.elapsed()
        return rows.tolist(), elapsed


class Usearch:
    def __init__(self, vectors: Vectors, cache: Path) -> None:
        self.name = f"usearch {version('usearch')}"
        path = cache / self.name.replace(" ", "-")
        self.index: Any = usearch.index.Index(
            ndim=DIMENSION, metric="cos", dtype="f32", connectivity=M, expansion_add=EF_CONSTRUCTION
        )

        def build() -> Elapsed:
            stopwatch = Stopwatch(time.process_time)
            self.index.add(np.arange(len(vectors)), vectors, threads=1)
            elapsed = stopwatch.elapsed()
            self.index.save(str(path))
            return elapsed

        self.build = build_once(path, build)
        self.index.load(str(path))

    def search(self, queries: Vectors, ef: int) -> Answers:
        self.index.expansion_search = ef
        stopwatch = Stopwatch(time.process_time)
        matches = self.index.search(queries, K, threads=1)
        elapsed = stopwatch.elapsed()
        return matches.keys.tolist(), elapsed


class VectorSet:
    """A Redis vector set without quantization, in a running server whose RDB file is `path`."""

    def __init__(self, name: str, server: Server, vectors: Vectors, path: Path) -> None:
        self.name, self.server = name, server

        def build() -> Elapsed:
            server.call("DEL", "set")
            options = ("NOQUANT", "EF", EF_CONSTRUCTION, "M", M)
            stopwatch = Stopwatch(server.cpu_seconds)
            server.load(
                encode("VADD", "set", "FP32", vector.tobytes(), row, *options)
                for row, vector in enumerate(vectors)
            )
            elapsed = stopwatch.elapsed()
            server.call("SAVE")
            return elapsed

        self.build = build_once(path, build)

    def search(self, queries: Vectors, ef: int) -> Answers:
        # On one CPU, a thread for each query would only add to the cost.
        options = ("COUNT", K, "EF", ef, "NOTHREAD")
        requests = [encode("VSIM", "set", "FP32", query.tobytes(), *options) for query in queries]
        replies, elapsed = self.server.pipeline(requests)
        return [[int(row) for row in reply] for reply in replies], elapsed


class Ringfort:
    """An index on the hashes `doc:ROW`, in a running server that starts empty."""

    name = "ringfort"

    def __init__(self, server: Server, vectors: Vectors) -> None:
        self.server = server
        options = f"TYPE FLOAT32 DIM {DIMENSION} DISTANCE_METRIC COSINE"
        options += f" M {M} EF_CONSTRUCTION {EF_CONSTRUCTION}"
        create_index(server, f"group TAG v VECTOR HNSW 10 {options}")
        self.build = self.write(vectors)

    def write(self, vectors: Vectors) -> Elapsed:
        """Sets the vectors of the first rows, and waits until they are linked."""
        stopwatch = Stopwatch(self.server.cpu_seconds)
        self.server.load(
            encode("HSET", f"doc:{row}", "v", vector.tobytes())
            for row, vector in enumerate(vectors)
        )
        wait_until_indexed(self.server)
        return stopwatch.elapsed()

    def search(self, queries: Vectors, ef: int, condition: str = "*") -> Answers:
        text = f"{condition}=>[KNN {K} @v $b EF_RUNTIME {ef}]"
        options = ("NOCONTENT", "DIALECT", 2)
        requests = [
            encode("FT.SEARCH", "idx", text, "PARAMS", 2, "b", query.tobytes(), *options)
            for query in queries
        ]
        replies, elapsed = self.server.pipeline(requests)
        return [[int(key.removeprefix(b"doc:")) for key in reply[1:]] for reply in replies], elapsed


def create_index(server: Server, schema: str) -> None:
    server.call(*f"FT.CREATE idx ON HASH PREFIX 1 doc: SCHEMA {schema}".split())


def wait_until_indexed(server: Server) -> None:
    def is_indexed() -> bool:
        reply = server.call("FT.INFO", "idx")
        fields = dict(zip(reply[::2], reply[1::2], strict=True))
        return float(fields[b"indexing"]) == 0 and float(fields[b"unlinked_vectors"]) == 0

    wait_until(is_indexed, "the index to be complete")
