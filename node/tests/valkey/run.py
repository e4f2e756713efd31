#!/usr/bin/env python3
"""Run Valkey's Tcl test suite against Ringfort and compare the result with known differences."""

import argparse
import fnmatch
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from itertools import groupby, zip_longest
from pathlib import Path

HERE = Path(__file__).resolve().parent
SUITE = HERE.parent / "suites/valkey"
TOOLS = HERE.parents[2] / ".tools/valkey/bin"
KNOWN_DIFFERENCES = HERE / "known-differences.txt"
MESSAGE_PREFIX = "      with: "

DIRECTORIES = (
    "integration",
    "cluster/tests",
    "unit/cluster",
    "sentinel/tests",
    "unit",
    "unit/type",
)
# These files start first, so that they do not run alone at the end.
LONGEST_FILES = (
    "cluster/tests/04-resharding",
    "integration/replication-psync",
    "integration/replication",
    "unit/maxmemory",
)
FILE_TIMEOUT_SECONDS = 1800

# unit/maxmemory expects the kernel to buffer at most 12 of the 14 MB that it sends to a stopped
# replica. Newer kernels let a receive buffer grow to 32 MB, so a file gets the former limit, 6 MB.
SETUP = (
    "ip link set lo up",
    "echo 4096 131072 6291456 > /proc/sys/net/ipv4/tcp_rmem",
    "mount -t tmpfs tmpfs /run",
)

# Each file runs in its own namespaces. The network namespace has only a loopback interface: the
# suite uses fixed ports and outside addresses, which must not reach anything else. The PID
# namespace ends with `unshare`, and with it every process that the file started. The private /run
# receives the servers' PID files. The shell stays as process 1 to reap orphans.
ISOLATE = (
    *("unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"),
    *("sh", "-c", " && ".join((*SETUP, '"$@"; exit')), "sh"),
)

CRASH = re.compile(r"crashed by signal.*|panicked at .*")
TEST_MARKER = re.compile(r"### Starting (?:server for )?test (.*) in tests/")


@dataclass(frozen=True)
class Result:
    """The outcome of a test, or an event such as a crash under a name in parentheses."""

    status: str  # "pass", "fail" or "skip"
    name: str
    message: str = ""


def wildcards(pattern: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, pattern.split("*"))))


@dataclass(frozen=True)
class Entry:
    """A test in the list of known differences."""

    kind: str  # "fail", "flaky" or "skip"
    file: str
    pattern: str
    messages: tuple[str, ...] = ()  # The failure's message contains one of these patterns.

    def matches(self, name: str) -> bool:
        return wildcards(self.pattern).fullmatch(name) is not None

    def explains(self, failure: Result) -> bool:
        return any(wildcards(message).search(failure.message) for message in self.messages)


@dataclass
class Report:
    """The results of one file, compared with the list."""

    file: str
    directory: Path
    seconds: float
    totals: Counter[str]
    problems: list[str]
    crashed: bool

    def show(self) -> None:
        verdict = "FAILED" if self.problems else "ok"
        print(f"{verdict:6} {self.file}: {summary(self.totals)} ({self.seconds:.0f} s)")
        for problem in self.problems:
            print(f"       {problem}")
        sys.stdout.flush()


def summary(totals: Counter[str]) -> str:
    text = f"{totals['pass']} passed, {totals['known']} known differences, {totals['skip']} skipped"
    return f"{text}, {totals['unexpected']} unexpected" if totals["unexpected"] else text


def parse_entries(text: str) -> list[Entry]:
    return [entry for paragraph in text.split("\n\n") for entry in parse_paragraph(paragraph)]


def parse_paragraph(text: str) -> list[Entry]:
    """A run of messages belongs to all entries of the run above it."""
    lines = [line.rstrip() for line in text.splitlines() if line and not line.startswith("#")]
    runs = [list(run) for _, run in groupby(lines, lambda line: line.startswith(MESSAGE_PREFIX))]
    entries = []
    for tests, message_lines in zip_longest(runs[::2], runs[1::2], fillvalue=list[str]()):
        messages = tuple(line.removeprefix(MESSAGE_PREFIX) for line in message_lines)
        entries += [parse_entry(line, messages) for line in tests]
    return entries


def parse_entry(line: str, messages: tuple[str, ...]) -> Entry:
    match = re.fullmatch(r"(fail|flaky|skip) +(\S+): (.+)", line)
    if not match:
        sys.exit(f"{KNOWN_DIFFERENCES}: expected 'fail|flaky|skip FILE: TEST': {line}")
    kind, file, pattern = match.groups()
    if kind == "skip":
        return Entry(kind, file, pattern)
    if not messages:
        sys.exit(f"{KNOWN_DIFFERENCES}: no expected message follows: {line}")
    return Entry(kind, file, pattern, messages)


def check_failure(failure: Result, entries: list[Entry]) -> str | None:
    """Return the problem with a failure, unless an entry expects it."""
    listed = [entry for entry in entries if entry.kind != "skip" and entry.matches(failure.name)]
    if any(entry.explains(failure) for entry in listed):
        return None
    problem = "fails with another message" if listed else "not listed"
    return f"{problem}: {failure.name}\n           {failure.message[:300]}"


def check_entry(entry: Entry, results: list[Result]) -> str | None:
    """Return the problem with an entry that no longer describes its test."""
    statuses = {result.status for result in results if entry.matches(result.name)}
    if entry.kind == "fail" and "pass" in statuses:
        return f"listed, but passes: {entry.pattern}"
    if entry.kind == "flaky":
        # An event in parentheses has no result unless it happens.
        has_occurred = entry.pattern.startswith("(") or bool(statuses & {"pass", "fail"})
    else:
        has_occurred = entry.kind in statuses
    return None if has_occurred else f"listed, but did not occur: {entry.pattern}"


def compare(results: list[Result], entries: list[Entry]) -> tuple[Counter[str], list[str]]:
    """Return the totals of a file and its deviations from the file's entries."""
    totals = Counter(result.status for result in results if result.status != "fail")
    verdicts = [check_failure(result, entries) for result in results if result.status == "fail"]
    totals["known"] = verdicts.count(None)
    verdicts += [check_entry(entry, results) for entry in entries]
    problems = [verdict for verdict in verdicts if verdict]
    totals["unexpected"] = len(problems)
    return totals, problems


def read_results(directory: Path, ending: str) -> list[Result]:
    """Read the overlay's events. `ending` explains why they stop early, if they do."""
    lines = (directory / "events.tsv").read_text().split("\n")[:-1]
    events = [Result(*line.split("\t")) for line in lines]
    results = [event for event in events if event.status not in ("start", "end")]
    if not events or events[-1].status != "end":
        latest = events[-1].name if events else "the start"
        results.append(Result("fail", f"(unfinished) at {latest}", ending))
    elif all(result.status == "skip" for result in results):
        results.append(Result("fail", "(no tests)", "the file ran no tests"))
    return results


def find_crashes(directory: Path) -> list[Result]:
    """Search the servers' logs, because a test can pass although a server crashed."""
    crashes = []
    for log in sorted(directory.glob("tests/**/tmp/**/*")):
        if not log.name.startswith(("stdout", "stderr", "log.txt", "err.txt")):
            continue
        test = "an unknown test"
        with log.open(errors="replace") as lines:
            for line in lines:
                if marker := TEST_MARKER.match(line):
                    test = marker[1]
                elif crash := CRASH.search(line):
                    crashes.append(Result("fail", f"(crash) in {test}", f"{crash[0]}: {log}"))
    return crashes


class Runner:
    """Runs files of the suite, each in its own directory below `scratch`."""

    def __init__(self, options: argparse.Namespace, entries: list[Entry], scratch: Path) -> None:
        self.options = options
        self.entries = entries
        self.scratch = scratch
        self.interrupted = threading.Event()
        # A copy, so that a build during the run does not replace the server.
        self.server = Path(shutil.copy(options.ringfort, scratch / "ringfort"))

    def prepare(self, directory: Path, entries: list[Entry]) -> None:
        """Lay out `directory` like a built Valkey tree, with Ringfort as its server."""
        shutil.copytree(SUITE / "tests", directory / "tests")
        for name in ("valkey.conf", "sentinel.conf", "utils"):
            (directory / name).symlink_to(SUITE / name)
        programs = directory / "src"
        programs.mkdir()
        for name in ("valkey-server", "valkey-sentinel", "valkey-check-aof", "valkey-check-rdb"):
            (programs / name).symlink_to(self.server)
        for name in ("valkey-cli", "valkey-benchmark"):
            (programs / name).symlink_to(TOOLS / name)
        skips = "\n".join(entry.pattern for entry in entries if entry.kind == "skip")
        (directory / "skips.txt").write_text(re.sub(r"[][?\\]", r"\\\g<0>", skips))
        (directory / "events.tsv").touch()

    def execute(self, file: str, directory: Path) -> str:
        """Run the overlay until it exits or stalls, and return how it ended."""
        command = [*ISOLATE, "timeout", str(FILE_TIMEOUT_SECONDS), "tclsh"]
        command += [str(HERE / "overlay.tcl"), file, "--dont-clean"]
        command += ["--config", "workers", str(self.options.workers)]
        if not file.startswith(("cluster/", "unit/cluster/")):
            command += ["--config", "repl-protect-data", "no"]
        if file.startswith(("unit/", "integration/")):
            command += ["--no-latency", "--other-server-path", str(TOOLS / "valkey-server")]
            # Valkey's defaults. Tests of the replication stream expect UNLINK instead of DEL.
            for directive in ("lazyfree-lazy-expire", "lazyfree-lazy-eviction"):
                command += ["--config", directive, "yes"]
        with (directory / "output.log").open("w") as output:
            process = subprocess.Popen(
                command,
                cwd=directory,
                env={"PATH": os.environ["PATH"], "HOME": str(directory), "LC_ALL": "C.UTF-8"},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            while process.poll() is None and not self.interrupted.wait(0.2):
                if time.time() - (directory / "output.log").stat().st_mtime > self.options.timeout:
                    return f"no output for {self.options.timeout} s"
        finally:
            process.kill()
            process.wait()
        if process.returncode == 124:
            return f"the file took more than {FILE_TIMEOUT_SECONDS} s"
        return f"tclsh exited with status {process.returncode}; see output.log"

    def run(self, file: str, suffix: str = "") -> Report:
        started = time.monotonic()
        entries = [entry for entry in self.entries if entry.file == file]
        directory = self.scratch / (file.replace("/", "-") + suffix)
        if Entry("skip", file, "*") in entries:
            return Report(file, directory, 0, Counter(skip=1), [], crashed=False)
        self.prepare(directory, entries)
        results = read_results(directory, self.execute(file, directory))
        crashes = find_crashes(directory)
        totals, problems = compare(results + crashes, entries)
        crashed = compare(crashes, entries)[0]["known"] < len(crashes)
        if not problems and not self.options.keep:
            shutil.rmtree(directory, ignore_errors=True)
        return Report(file, directory, time.monotonic() - started, totals, problems, crashed)

    def run_all(self, files: list[str]) -> list[Report]:
        reports = {}
        pool = ThreadPoolExecutor(self.options.jobs)
        try:
            for future in as_completed([pool.submit(self.run, file) for file in files]):
                report = future.result()
                report.show()
                reports[report.file] = report
        except BaseException:
            self.interrupted.set()
            raise
        finally:
            pool.shutdown(cancel_futures=True)
        for file in files:
            # A retry must not hide a crash.
            if reports[file].problems and not reports[file].crashed and self.options.retry:
                print(f"retrying {file} alone", flush=True)
                reports[file] = self.run(file, "-retry")
                reports[file].show()
        return [reports[file] for file in files]


def check_requirements(ringfort: Path) -> None:
    if not ringfort.is_file() or not os.access(ringfort, os.X_OK):
        sys.exit(f"{ringfort} is not an executable file")
    if not (SUITE / "tests").is_dir():
        sys.exit(f"{SUITE} is missing: run scripts/fetch-test-suites")
    for name in ("valkey-cli", "valkey-benchmark", "valkey-server"):
        if not (TOOLS / name).exists():
            sys.exit(
                f"{TOOLS / name} is missing: install micromamba and run "
                "scripts/install-test-tools. Redis's programs cannot replace Valkey's here."
            )
    for name in ("tclsh", "unshare", "ip", "ps"):
        if not shutil.which(name):
            sys.exit(f"{name} is not installed")
    probe = subprocess.run([*ISOLATE, "true"], capture_output=True, text=True, check=False)
    if probe.returncode != 0:
        sys.exit(f"the suite needs user, network, PID and mount namespaces: {probe.stderr.strip()}")


def select(files: list[str], patterns: list[str]) -> list[str]:
    """Return the files that match a pattern or are below it, or all files without patterns."""
    selected = set()
    for pattern in patterns or ["*"]:
        name = pattern.removesuffix(".tcl").removesuffix("/")
        matching = fnmatch.filter(files, name) or fnmatch.filter(files, f"{name}/*")
        if not matching:
            sys.exit(f"no file of the suite matches {pattern}")
        selected.update(matching)
    return sorted(selected, key=lambda file: (file not in LONGEST_FILES, files.index(file)))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("ringfort", type=Path, help="the server to test, preferably a release build")
    add("patterns", nargs="*", metavar="FILE_OR_PATTERN", help="such as unit/type/hash or sentinel")
    add("--jobs", type=int, default=8, help="files to run in parallel (default: %(default)s)")
    add("--workers", type=int, default=4, help="workers per server (default: %(default)s)")
    add("--timeout", type=int, default=600, help="seconds without output (default: %(default)s)")
    add("--no-retry", dest="retry", action="store_false", help="do not retry a failing file")
    add("--keep", action="store_true", help="keep the logs of all files, not only of failing ones")
    return parser.parse_intermixed_args()


def main() -> int:
    options = parse_options()
    check_requirements(options.ringfort)
    all_files = [
        f"{directory}/{path.stem}"
        for directory in DIRECTORIES
        for path in sorted((SUITE / "tests" / directory).glob("*.tcl"))
    ]
    entries = parse_entries(KNOWN_DIFFERENCES.read_text())
    if missing := {entry.file for entry in entries}.difference(all_files):
        sys.exit(f"{KNOWN_DIFFERENCES}: the suite has no file {min(missing)}")
    files = select(all_files, options.patterns)

    started = time.monotonic()
    scratch = Path(tempfile.mkdtemp(prefix="valkey-"))
    print(f"running {len(files)} files in {scratch}", flush=True)
    reports = Runner(options, entries, scratch).run_all(files)

    failed = [report for report in reports if report.problems]
    print()
    for report in failed:
        report.show()
        print(f"       logs: {report.directory}")
    totals = sum((report.totals for report in reports), Counter[str]())
    print(f"{len(files)} files: {summary(totals)} ({time.monotonic() - started:.0f} s)")
    if not failed and not options.keep:
        shutil.rmtree(scratch)
    return 1 if failed else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
