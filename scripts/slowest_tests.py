#!/usr/bin/env python3
"""Prints the slowest tests of a nextest run, given its JUnit report."""

import sys
from xml.etree import ElementTree

SHOWN = 15


def main(report: str) -> None:
    cases = ElementTree.parse(report).iter("testcase")
    timed = [(float(case.attrib["time"]), case.attrib["name"]) for case in cases]
    total_minutes = sum(seconds for seconds, _ in timed) / 60
    print(f"The slowest of {len(timed)} tests, whose times add up to {total_minutes:.0f} minutes:")
    for seconds, name in sorted(timed, reverse=True)[:SHOWN]:
        print(f"{seconds:7.1f} s  {name}")


if __name__ == "__main__":
    main(sys.argv[1])
