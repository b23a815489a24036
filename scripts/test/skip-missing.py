#!/usr/bin/env python3
"""A cargo runner that reports a test as ignored if it needs a package in `LOCKKIT_MISSING_PACKAGES`.

libtest cannot ignore a test that has started, and a test's name does not list the servers that it uses.
This therefore recognizes the error with which conformance-tests reports a missing program.
"""

import os
import re
import subprocess
import sys

MISSING = re.compile(r"is missing; on Debian it (?:is in the package|comes with) `([^`]+)`")
RESULT = re.compile(r"test (.+?) +\.\.\. (FAILED|ignored)")
FAILURE = re.compile(r"(?ms)^---- (\S+) stdout ----\n(.*?)(?=^---- \S+ stdout ----$|^failures:$)")
TOTALS = re.compile(r"(?m)^test result: FAILED\. (\d+) passed; (\d+) failed; (\d+) ignored(.*\s*)\Z")
LIBTEST_FAILED = 101


def missing_package(message: str) -> str | None:
    match = MISSING.search(message)
    if match and match[1] in os.environ["LOCKKIT_MISSING_PACKAGES"].split():
        return match[1]
    return None


def print_skip(name: str, package: str) -> None:
    print(f"test {name} ... ignored, not installed: {package}")


def find_skips(report: str) -> dict[str, str]:
    """Maps a test to the package that caused its first panic. An earlier failure is never hidden."""
    skips = {}
    for name, output in FAILURE.findall(report):
        # A test that runs in a process of its own quotes that process's report, which is matched too.
        panics = output.split(" panicked at ")
        if package := missing_package(panics[1] if len(panics) > 1 else output):
            skips[name] = package
    return skips


def conclude(failed: list[str], report: str, status: int) -> int:
    """Prints the results that were held back, and returns the exit status."""
    totals = TOTALS.search(report)
    skips = find_skips(report) if totals and status == LIBTEST_FAILED else {}
    for name in failed:
        if name in skips:
            print_skip(name, skips[name])
        else:
            print(f"test {name} ... FAILED")

    if not totals or not skips:
        print(report, end="")
        return status

    for failure in FAILURE.finditer(report):
        if failure[1] not in skips:
            print(failure[0], end="")
    failures = int(totals[2]) - len(skips)
    ignored = int(totals[3]) + len(skips)
    verdict = "FAILED" if failures else "ok"
    print(f"test result: {verdict}. {totals[1]} passed; {failures} failed; {ignored} ignored{totals[4]}", end="")
    return status if failures else 0


def main() -> int:
    failed = []
    report = ""
    with subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE, text=True, errors="replace") as tests:
        for line in tests.stdout or []:
            result = RESULT.match(line)
            if report or line == "failures:\n":
                report += line
            elif result and result[2] == "FAILED":
                failed.append(result[1])
            elif result and (package := missing_package(line)):
                print_skip(result[1], package)
            else:
                print(line, end="", flush=True)
    return conclude(failed, report, tests.returncode)


if __name__ == "__main__":
    sys.exit(main())
