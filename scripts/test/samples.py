#!/usr/bin/env python3
"""Checks that the manual's samples of output have the programs' format: `samples.py DIRECTORY_OF_PROGRAMS`.

Each paragraph of a sample must have the same first line and the same words as a paragraph of the real
output. Figures are ignored, and so is the order of the words, because the width of a figure decides
where a table's cells wrap.
"""

import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from docs import BLOCK, ROOT

CLAIM_TOKEN = r"\b[0-9a-f]{32}\b"
DURATION = r"\d[\d.,]* ?(?:ns|µs|us|ms|s)\b"
FIGURE = re.compile(rf"{CLAIM_TOKEN}|{DURATION}(?: {DURATION})*|\d[\d.,]*")

Shape = tuple[list[str], list[str]]


def shape(paragraph: str) -> Shape:
    masked = FIGURE.sub("0", paragraph)
    return masked.splitlines()[0].split(), sorted(masked.split())


def paragraphs(text: str) -> list[str]:
    return text.strip().split("\n\n")


def find_sample(page: str, start: str) -> str:
    """Returns the code block that begins with `start`, without its command."""
    for _, text in BLOCK.findall((ROOT / page).read_text()):
        if text.startswith(start):
            return re.sub(r"\A\$ .*\n", "", text)
    sys.exit(f"{page} has no sample that begins with `{start}`")


def has_format(page: str, start: str, command: list[str]) -> bool:
    # The exit code is part of the result: `doctor` exits with 1 after a warning.
    result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=300)
    shapes = [shape(paragraph) for paragraph in paragraphs(result.stdout or "(no output)")]
    outdated = [text for text in paragraphs(find_sample(page, start)) if shape(text) not in shapes]
    for text in outdated:
        print(f"{page}: this sample is outdated:\n{text}\n")
    if outdated:
        print(f"The output is now:\n{result.stdout}{result.stderr}")
    return not outdated


def accepts_connections(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def redis_server(directory: str) -> Iterator[str]:
    """Starts a server without persistence, and yields its URL."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", directory, "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            while not accepts_connections(port):
                if server.poll() is not None:
                    sys.exit("redis-server did not start")
                time.sleep(0.01)
            yield f"redis://localhost:{port}"
        finally:
            server.kill()


def main() -> None:
    programs = Path(sys.argv[1])
    lockkit = str(programs / "lockkit")
    with tempfile.TemporaryDirectory() as directory, redis_server(directory) as url:
        hold = [lockkit, "run", "--url", url, "--label", "nightly backup on web-2", "backup:lock:db", "--"]
        inspect = [*hold, lockkit, "inspect", "--url", url, "backup:lock:db"]
        compare = [lockkit, "compare", "--duration", "100ms", url, f"sqlite:{directory}/locks.db"]
        results = [
            has_format("README.md", "round ", [str(programs / "oversell")]),
            has_format("docs/reference/cli.md", "$ lockkit inspect", inspect),
            has_format("docs/reference/cli.md", "$ lockkit doctor", [lockkit, "doctor", url]),
            has_format("docs/reference/compare.md", "$ lockkit compare", compare),
        ]
    print(f"{len(results)} samples, {results.count(False)} outdated")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
