#!/usr/bin/env python3
"""Prints the start of each failure of the shared suite in a log, and of each panic of another failed test."""

import re
import sys
from pathlib import Path

MAX_LINES = 20

FAILED_CASE = re.compile(r"! .* failed:$")
SECTION = re.compile(r"---- .* ----$")
PANIC = re.compile(r"thread .* panicked at |Error: ")
END = re.compile(r"$|test |stack backtrace:|note: run with")


def main() -> None:
    left = 0
    in_failed_test = False
    for line in Path(sys.argv[1]).read_text(errors="replace").splitlines():
        if SECTION.match(line):
            in_failed_test = " stdout " in line
            left = 0
        elif line == "failures:":
            in_failed_test = False
        elif FAILED_CASE.match(line) or (in_failed_test and PANIC.match(line)):
            left = MAX_LINES
        elif END.match(line):
            left = 0

        if left > 0:
            print(line)
            left -= 1


if __name__ == "__main__":
    main()
