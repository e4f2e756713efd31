"""English sentences and their embeddings, computed once and cached.

The sentences are the definitions and examples of WordNet 3.0 (Copyright 2006 by Princeton
University, under the WordNet licence), from Debian's package wordnet-base. The model is
sentence-transformers/all-MiniLM-L6-v2 (Apache-2.0) in Xenova's ONNX export with 8-bit weights,
which is faster on a CPU. Its output is float32.
"""

import random
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias

import numpy as np
import numpy.typing as npt
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

Vectors: TypeAlias = npt.NDArray[np.float32]

WORDNET = Path("/usr/share/wordnet")
MODEL = "Xenova/all-MiniLM-L6-v2"
MODEL_FILE = "onnx/model_quantized.onnx"
DIMENSION = 384
INDEXED = 100_000
REPLACEMENTS = INDEXED // 2
QUERIES = 1_000
SENTENCES = INDEXED + REPLACEMENTS + QUERIES
K = 10
BATCH = 32


@dataclass(frozen=True)
class Dataset:
    """Unit vectors of distinct sentences, in random order."""

    sentences: list[str]
    indexed: Vectors
    replacements: Vectors
    queries: Vectors


def load(cache: Path) -> Dataset:
    sentences = read_sentences(SENTENCES)
    path = cache / "embeddings.npy"
    if not path.exists():
        partial = path.with_suffix(".partial.npy")
        np.save(partial, embed(sentences))
        partial.rename(path)
    vectors = np.load(path)
    return Dataset(sentences, vectors[:INDEXED], vectors[INDEXED:-QUERIES], vectors[-QUERIES:])


def read_sentences(count: int) -> list[str]:
    """Returns the shortest sentences of two or more words, which are the cheapest to embed."""
    found: set[str] = set()
    for part_of_speech in ("noun", "verb", "adj", "adv"):
        for line in (WORDNET / f"data.{part_of_speech}").read_text().splitlines():
            for part in line.partition(" | ")[2].split(";"):
                words = re.findall(r"[a-z0-9'-]+", part.lower())
                if len(words) >= 2:
                    found.add(" ".join(words))
    if len(found) < count:
        raise RuntimeError(f"{WORDNET} has {len(found)} sentences, but {count} are needed")
    sentences = sorted(found, key=lambda sentence: (len(sentence), sentence))[:count]
    random.Random(1).shuffle(sentences)
    return sentences


def embed(sentences: list[str]) -> Vectors:
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.padding = None
    encode = tokenizer.compile().encode
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(hf_hub_download(MODEL, MODEL_FILE), options)

    # A batch holds sentences of one length, so it needs no padding.
    tokens = [list(encode(sentence).ids) for sentence in sentences]
    by_length: dict[int, list[int]] = {}
    for row, ids in enumerate(tokens):
        by_length.setdefault(len(ids), []).append(row)

    vectors = np.zeros((len(sentences), DIMENSION), np.float32)
    done = 0
    for _, rows in sorted(by_length.items()):
        for start in range(0, len(rows), BATCH):
            batch = rows[start : start + BATCH]
            inputs = np.array([tokens[row] for row in batch], np.int64)
            feed = {
                "input_ids": inputs,
                "attention_mask": np.ones_like(inputs),
                "token_type_ids": np.zeros_like(inputs),
            }
            vectors[batch] = session.run(None, feed)[0].mean(axis=1)
        done += len(rows)
        print(f"embedded {done} of {len(sentences)} sentences", file=sys.stderr)
    vectors /= np.linalg.norm(vectors, axis=1, keepdims=True)
    return vectors


def kth_similarities(vectors: Vectors, queries: Vectors) -> Vectors:
    """Returns the similarity of each query to its K-th nearest vector, by an exact scan."""
    blocks = np.array_split(queries, 10)
    return np.concatenate([np.partition(block @ vectors.T, -K)[:, -K] for block in blocks])


def recall(found: list[list[int]], vectors: Vectors, queries: Vectors, kth: Vectors) -> float:
    """Returns the share of the K nearest vectors that were found. A tie with the K-th counts."""
    hits = 0
    for rows, query, bound in zip(found, queries, kth, strict=True):
        hits += int(np.count_nonzero(vectors[list(set(rows))] @ query >= bound - 1e-6))
    return hits / (K * len(queries))
