"""Tests how run.py compares results with the list of known differences."""

import unittest

from run import KNOWN_DIFFERENCES, Result, compare, parse_entries

ENTRIES = parse_entries("""
# A reason.
fail  file: first
fail  file: second
      with: no * here
skip  file: slow
flaky file: racy
      with: too late
      with: too early
""")

EXPECTED = {
    "first": Result("fail", "first", "ERR no debugger here, sorry"),
    "second": Result("fail", "second", "no fork here"),
    "slow": Result("skip", "slow"),
    "racy": Result("pass", "racy"),
}


def problems(*changed: Result, without: str = "") -> list[str]:
    """Return the first line of each problem, if the results differ from the expected ones."""
    results = EXPECTED | {result.name: result for result in changed}
    results.pop(without, None)
    return [problem.splitlines()[0] for problem in compare([*results.values()], ENTRIES)[1]]


class Comparison(unittest.TestCase):
    def test_expected_results_are_no_problem(self) -> None:
        self.assertEqual(problems(), [])
        self.assertEqual(problems(Result("fail", "racy", "it came too early")), [])

    def test_a_listed_test_must_fail_with_its_own_message(self) -> None:
        for name, message in (("first", "too late"), ("racy", "no fork here")):
            found = problems(Result("fail", name, message))
            self.assertEqual(found, [f"fails with another message: {name}"])

    def test_an_unlisted_failure_is_a_problem(self) -> None:
        self.assertEqual(problems(Result("fail", "new", "too late")), ["not listed: new"])

    def test_an_outdated_entry_is_a_problem(self) -> None:
        self.assertEqual(problems(Result("pass", "first")), ["listed, but passes: first"])
        for name in EXPECTED:
            self.assertEqual(problems(without=name), [f"listed, but did not occur: {name}"])

    def test_an_entry_needs_a_message(self) -> None:
        for rest in ("", "\n\nfail  file: other\n      with: text", "\n      with: "):
            with self.assertRaisesRegex(SystemExit, "no expected message"):
                parse_entries(f"fail  file: test{rest}")

    def test_a_flaky_event_need_not_occur(self) -> None:
        entries = parse_entries("flaky file: (abort) after test\n      with: text")
        self.assertEqual(compare([], entries)[1], [])

    def test_the_list_parses(self) -> None:
        entries = parse_entries(KNOWN_DIFFERENCES.read_text())
        self.assertEqual({entry.kind for entry in entries}, {"fail", "flaky", "skip"})
