"""Turns the samples and checks of the text comparison into a report."""

import argparse
import datetime
import platform
import shlex
import sys
from pathlib import Path
from statistics import geometric_mean, mean

from report import Report, machine
from text_documents import DOCUMENTS_PER_SKU
from text_measurement import PER_DOCUMENT, QUERIES, WRITES, Check, Measurement
from text_server import SCHEMA

RINGFORT = "ringfort"
MEANS = "Geometric mean of the ratios"
MATCHES = "Mean number of matches"


def write(measurement: Measurement, options: argparse.Namespace) -> Path:
    """Writes the Markdown page and the CSV file, and returns the page's path."""
    report = Report()
    report.sections[MEANS] = {}
    for section in (QUERIES, WRITES, PER_DOCUMENT):
        report.sections[section] = measurement.samples.sections.get(section, {})
        add_ratios(report, section)
    for kind, check in measurement.checks.items():
        label = f"{kind} (**differs**)" if problems(check) else kind
        report.add(MATCHES, label, "requests", len(check.requests))
        for name, counts in check.matches.items():
            report.add(MATCHES, label, name, mean(counts))
    text = f"{introduction(measurement, options)}\n\n{answers(measurement.checks)}"
    return report.write(options.out, text, "search-text")


def add_ratios(report: Report, section: str) -> None:
    """Adds a column of ratios for each other contender, and its geometric mean in each round."""
    columns: dict[str, list[list[float]]] = {}
    for row in report.sections[section].values():
        if RINGFORT not in row:
            continue
        others = [name for name in row if name != RINGFORT]
        for name in others:
            pairs = zip(row[RINGFORT], row[name], strict=True)
            ratios = [own / other for own, other in pairs]
            column = f"{RINGFORT} / {name}"
            row[column] = ratios
            columns.setdefault(column, []).append(ratios)
    for column, rows in columns.items():
        for ratios_of_round in zip(*rows, strict=True):
            report.add(MEANS, section.partition(",")[0], column, geometric_mean(ratios_of_round))


def answers(checks: dict[str, Check]) -> str:
    lines = []
    for kind, check in checks.items():
        for problem in problems(check):
            lines.append(f"- {kind}: {problem}")
    if not lines:
        return "## Answers\n\nAll contenders found the same number of matches for each request."
    head = (
        "## Answers\n\nThese answers differ. Kinds with other numbers of matches still count "
        "towards the means. Some differences from tantivy are expected: its stemmer can differ, "
        "and a stop word keeps its position there, which affects phrases and SLOP."
    )
    return "\n".join([head, "", *lines])


def problems(check: Check) -> list[str]:
    """Describes each error, and each contender whose numbers of matches are not Ringfort's."""
    found = [f"{name} failed with `{error}`." for name, error in check.errors.items()]
    own = check.matches.get(RINGFORT)
    if own is None:
        return found
    for name, counts in check.matches.items():
        differing = [number for number, count in enumerate(counts) if count != own[number]]
        if not differing:
            continue
        first = differing[0]
        command = " ".join(map(str, check.requests[first].commands[-1]))
        found.append(
            f"{name} differs in {len(differing)} of {len(own)} requests, with {sum(counts):,} "
            f"matches in all instead of {sum(own):,}. For `{command}`, it has {counts[first]:,} "
            f"instead of {own[first]:,}."
        )
    return found


def introduction(measurement: Measurement, options: argparse.Namespace) -> str:
    versions = "; ".join(f"{each.name} is {each.version}" for each in measurement.contenders)
    return f"""# Text search, {datetime.date.today()}

{machine()} Python {platform.python_version()}; {versions}.

    {shlex.join(["python3", *sys.argv])}

Interleaved rounds: {options.rounds}. Cells show the median (minimum–maximum). Ratios and their \
geometric means are computed within each round, over the rows that both contenders have. Below 1, \
Ringfort costs less.

The {options.documents:,} documents are entries of WordNet 3.0 (Copyright 2006 by Princeton \
University), in lower case and without punctuation. Beyond WordNet's size, a document joins halves \
of two definitions, so the vocabulary stops growing. The documents are hashes with the schema \
`{SCHEMA}`. Prices are random, and {DOCUMENTS_PER_SKU} documents share each `sku`.

All contenders run on CPU {options.server_cpu}, Ringfort with one worker. Times are the CPU time \
of all threads. Commands are sent one at a time from CPU {options.load_cpu}, without a timeout. \
All contenders repeat the same requests for turns of about {options.turn_seconds:g} s, so a slow \
kind has fewer different requests. A search counts all matches, ranks them with the contender's \
default scorer, and returns ten documents unless its name says otherwise. The matches of \
FT.AGGREGATE are its rows, and those of FT.SPELLCHECK its suggestions.

Each round of indexing sends pipelined HSETs to a new process. Resident bytes are the growth of \
its RSS, including the hashes. A restart loads a snapshot and completes the index.

tantivy is a reference rather than a peer. It is a library in the measuring process, so it has no \
network or protocol cost, although its times include the calls from Python. It commits all \
documents at once, compiles a regular expression for each pattern, and does not score the matches \
of patterns and fuzzy words. Its resident bytes are the size of the files that it maps, including \
the compressed documents."""
