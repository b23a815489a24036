#!/usr/bin/env python3
"""Tests the programs of the previous release's manual and examples: `previous_release.py CARGO_FLAG...`.

Each must work with the current code, unless `intended-breaks.tsv` lists it. A listed program must break.
The flags select the build of the workspace whose libraries are linked.
"""

import subprocess
import sys
from collections.abc import Iterable
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import indent

from libraries import cargo_build
from released_examples import test_examples
from released_manual import test_manual
from trial import Outcome

from docs import ROOT

RELEASES = "scripts/release/releases.tsv"
INTENDED_BREAKS = "scripts/test/intended-breaks.tsv"


def rows(table: str) -> list[list[str]]:
    lines = (ROOT / table).read_text().splitlines()
    return [line.split("\t") for line in lines if line and not line.startswith("#")]


def export(commit: str, directory: Path) -> None:
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=False, stdout=subprocess.PIPE)
    if archive.returncode != 0:
        sys.exit(f"commit {commit} is missing; run `git fetch --unshallow`")
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)


def report(outcomes: Iterable[Outcome], intended: dict[str, str]) -> bool:
    """Prints the results in libtest's format, which `summary.py` reads. Returns whether all are as expected."""
    unseen = dict(intended)
    problems = []

    def record(program: str, problem: str) -> None:
        problems.append(problem)
        print(f"test {program} ... {'FAILED' if problem else 'ok'}", flush=True)
        if problem:
            print(indent(f"{program} failed:\n{problem}", "! ", lambda _: True), flush=True)

    for outcome in outcomes:
        reason = unseen.pop(outcome.program, None)
        if reason is None:
            record(outcome.program, outcome.failure)
        elif outcome.failure:
            record(outcome.program, "")
            # The log shows whether it broke for this reason.
            print(indent(f"Intended: {reason}\n{outcome.failure}", "    "), flush=True)
        else:
            record(outcome.program, f"it works, but {INTENDED_BREAKS} lists it")
    for program in unseen:
        record(program, f"{INTENDED_BREAKS} lists it, but the release has no such program")

    passed = problems.count("")
    failed = len(problems) - passed
    print(f"test result: {'FAILED' if failed else 'ok'}. {passed} passed; {failed} failed")
    return passed > 0 and failed == 0


def main() -> None:
    commit = rows(RELEASES)[-1][0]
    intended = {program: reason for program, reason in rows(INTENDED_BREAKS)}
    with TemporaryDirectory() as directory:
        release = Path(directory).resolve()
        export(commit, release)
        # With `--examples`, Cargo enables the same features as for the tests.
        build = cargo_build("build", *sys.argv[1:], "--lib", "--bins", "--examples")
        outcomes = chain(test_manual(release, build), test_examples(release, build))
        sys.exit(0 if report(outcomes, intended) else 1)


if __name__ == "__main__":
    main()
