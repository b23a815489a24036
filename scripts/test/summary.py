#!/usr/bin/env python3
"""Summarizes libtest logs. Fails if a test failed or was skipped without a valid reason.

Valid reasons are "not applicable: ...", "full tier: PART" and "not installed: PACKAGE". A test with
the second must have run in one of the logs, unless PART is deferred.
"""

import argparse
import re
import sys
from collections import Counter, defaultdict
from pathlib import Path

STORES = Path(__file__).with_name("stores.tsv")

RESULT = re.compile(r"test (.*?) +\.\.\. (.*)")
# libtest prints "ignored, REASON" and libtest-mimic "ignored (REASON)".
IGNORED = re.compile(r"ignored(?: \((.*?)\)?|(?:, )?(.*))")
TOTALS = re.compile(r"test result: \S+ (\d+) passed; (\d+) failed")
BACKEND = re.compile(r"backend (?P<store>[^-: ]+)\S*: (?P<passed>\d+) passed, \d+ failed(?:, version (?P<version>.+))?")


class Summary:
    def __init__(self) -> None:
        self.passed = 0
        self.failed = 0
        self.unexpected = 0
        self.ran: set[str] = set()
        self.skipped: dict[str, str] = {}
        self.not_installed: dict[str, str] = {}
        self.cases: Counter[str] = Counter()
        self.versions: defaultdict[str, list[str]] = defaultdict(list)

    def read(self, line: str) -> None:
        if match := RESULT.match(line):
            self.add_result(match[1], match[2])
        elif match := TOTALS.match(line):
            self.passed += int(match[1])
            self.failed += int(match[2])
        elif match := BACKEND.match(line):
            self.add_backend(match["store"], int(match["passed"]), match["version"] or "")
        elif line.startswith("repeated "):
            print(line)

    def add_result(self, name: str, result: str) -> None:
        if ignored := IGNORED.fullmatch(result):
            self.add_skip(name, ignored[1] or ignored[2] or "")
            return
        self.ran.add(name)
        if result.startswith("FAILED"):
            print(f"FAILED {name}")

    def add_skip(self, name: str, reason: str) -> None:
        if reason.startswith(("not applicable: ", "full tier: ")):
            self.skipped[name] = reason
        elif reason.startswith("not installed: "):
            self.not_installed[name] = reason
        else:
            self.reject(name, reason)

    def add_backend(self, store: str, passed: int, version: str) -> None:
        if store == "redlock":
            store = "redis"
        self.cases[store] += passed
        # As in "10.11.19-MariaDB-0+deb12u1".
        version = re.sub("-MariaDB.*", " (MariaDB)", version)
        if version and version not in self.versions[store]:
            self.versions[store].append(version)

    def reject(self, name: str, reason: str) -> None:
        print(f"UNEXPECTED SKIP {name}: {reason}")
        self.unexpected += 1

    def not_run(self) -> dict[str, str]:
        skipped = {name: reason for name, reason in self.skipped.items() if name not in self.ran}
        return skipped | self.not_installed

    def print_stores(self) -> None:
        stores = []
        for row in STORES.read_text().splitlines():
            store, title, *_ = row.split("\t")
            if self.cases[store] > 0:
                stores.append(f"{title} {' and '.join(self.versions[store])}".rstrip())
        if stores:
            print(f"The shared suite passed on {', '.join(stores)}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--deferred", default="", help="the parts of the full tier that were not selected")
    parser.add_argument("--failed-parts", type=int, default=0, help="the number of parts that failed")
    parser.add_argument("--list", type=Path, required=True, help="receives every test that did not run")
    parser.add_argument("logs", type=Path, nargs="+")
    args = parser.parse_args()

    summary = Summary()
    for log in args.logs:
        for line in log.read_text(errors="replace").splitlines():
            summary.read(line)

    not_run = summary.not_run()
    args.list.write_text("".join(f"{name}: {reason}\n" for name, reason in not_run.items()))
    for reason, count in Counter(summary.not_installed.values()).items():
        print(f"Tests not run ({reason}): {count}")
    for name, reason in not_run.items():
        kind, _, part = reason.partition(": ")
        if kind == "full tier" and part not in args.deferred.split():
            summary.reject(name, reason)

    failures = summary.failed + summary.unexpected
    # A part that failed may have stopped before some of a store's cases.
    if failures == 0 and args.failed_parts == 0:
        summary.print_stores()
    print(f"{summary.passed} passed, {summary.failed} failed")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
