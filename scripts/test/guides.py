#!/usr/bin/env python3
"""Runs the programs of the README and the guides on real stores: `guides.py CARGO_FLAG...`.

A program is a Rust block with a `main`. Only its lock URL is changed, and each run gets a new server.
It must exit with 0 and write nothing to stderr, unless a table below says otherwise. The flags select
the build of the workspace whose libraries are linked.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from subprocess import DEVNULL, PIPE
from threading import Timer

from libraries import Build, cargo_build

from docs import BLOCK, ROOT


@dataclass
class Store:
    name: str
    package: str
    # The methods of `Require` that the store refuses, and what the error calls them.
    lacks: dict[str, str]


@dataclass
class Endless:
    """A program that gets SIGTERM when it prints a line that starts with `event`."""

    event: str
    status: int
    # The time (UTC) at which its wall clock starts.
    clock: str = ""


@dataclass
class Program:
    page: str
    line: int
    code: str

    @property
    def name(self) -> str:
        return f"{self.page}:{self.line}"

    def matches(self, page: str, text: str) -> bool:
        return Path(self.page).name == page and text in self.code


FAIR = {"fair": "fair (FIFO) queue"}
CONSISTENT = {
    "cp": "consistency under failures (CP)",
    "failover_safe": "failover safety",
    "strictly_fenced": "strict fencing tokens",
}
STORES = [
    Store("redis", "redis-server", FAIR | CONSISTENT),
    Store("etcd", "etcd-server", {}),
    Store("postgres", "postgresql", FAIR),
]

# Each key identifies one program, by its page and a part of its code.
NOT_RUN = {
    ("fencing.md", "tokio_postgres::"): "the part `other-drivers` runs it",
    ("testing-your-code.md", "start_paused"): "a `TestLock` has no URL, and a doctest runs it",
}
ENDLESS = {
    ("jobs.md", '"0 2 * * *", "Europe/Berlin"'): Endless("sent", -signal.SIGTERM, clock="2026-01-15 01:00:01"),
    ("leaders.md", "SignalKind::terminate"): Endless("leading in term", 0),
}

# No driver or HTTP client is among them, so an `http` URL in a program is only a label.
LIBRARIES = {"async_trait", "conformance_tests", "lockkit", "thiserror", "tokio"}
CONNECT = re.compile(r'(lockkit::(?:blocking::)?connect(?:_with)?\()\s*(?:"[^"]*"|&?\w+)(?=\s*[,)])')
OTHER_CONNECTION = re.compile(
    r"\b(?!http)\w+://|\bk8s:|\bconnect(?:_\w+)?\b"
    r"|\b(?:open|cli|net|Command|ConnectUrl|(?:Etcd|K8s|Redis|Sql|Zk)Lock)\b"
)
TIME_LIMIT_SECONDS = 60


def find_programs(root: Path) -> Iterator[Program]:
    for page in [root / "README.md", *sorted(root.glob("docs/guide/*.md"))]:
        text = page.read_text()
        for block in BLOCK.finditer(text):
            if block[1] == "rust" and "fn main" in block[2]:
                line = text.count("\n", 0, block.start()) + 1
                code = re.sub(r'("(?:\\.|[^"\\])*")|//.*', r"\1", block[2])  # Removes the comments.
                yield Program(str(page.relative_to(root)), line, code)


def reason_not_run(program: Program) -> str | None:
    return next((reason for key, reason in NOT_RUN.items() if program.matches(*key)), None)


def with_test_url(program: Program) -> str:
    """The manual names the reader's hosts, so this exits if the program may connect in any other way."""
    rest, urls = CONNECT.subn("", program.code)
    if urls == 0 or OTHER_CONNECTION.search(rest):
        sys.exit(f"{program.name}: connect only with `lockkit::connect(URL)`, or list the program in NOT_RUN")
    return CONNECT.sub(r'\1&std::env::var("LOCK_URL").unwrap()', program.code)


def build(programs: list[Program], directory: Path, workspace: Build) -> Path:
    modules = ""
    arms = ""
    for program in programs:
        module = re.sub(r"\W", "_", program.name)
        # With this padding, compiler errors and panics have the line numbers of the page.
        code = "\n" * program.line + with_test_url(program)
        entry = "pub fn guide_main() -> impl std::process::Termination { main() }"
        (directory / f"{module}.rs").write_text(code + entry)
        modules += f"mod {module};\n"
        arms += f'"{program.name}" => {module}::guide_main().report(),\n'

    source = directory / "programs.rs"
    source.write_text(f"{modules}fn run_program(name: &str) -> ExitCode {{ match name {{ {arms}_ => panic!() }} }}")
    rustc = ["rustc", "--edition=2024", "-Awarnings", f"--out-dir={directory}", "scripts/test/guides.rs"]
    environment = {**os.environ, "PROGRAMS": str(source)}
    if subprocess.call([*rustc, *workspace.link_flags(LIBRARIES)], cwd=ROOT, env=environment) != 0:
        sys.exit("the programs do not compile")
    return directory / "guides"


@contextmanager
def server(executable: Path, store: Store) -> Iterator[str]:
    """Starts a server, and yields its URL."""
    with subprocess.Popen([executable, store.name], stdin=PIPE, stdout=PIPE, text=True) as process:
        assert process.stdout
        yield process.stdout.readline().strip() or sys.exit(f"{store.name} did not start")


def fake_clock(start: str) -> dict[str, str]:
    """The variables that `faketime` sets.

    That command would not forward a signal, and fails if a killed process with its ID has left a semaphore behind.
    """
    library = "/usr/$LIB/faketime/libfaketimeMT.so.1"
    return {"LD_PRELOAD": library, "FAKETIME": f"@{start}", "FAKETIME_DONT_FAKE_MONOTONIC": "1", "TZ": "UTC"}


def run(executable: Path, program: Program, url: str, endless: Endless | None) -> tuple[int, str]:
    """Returns the exit status and stderr."""
    environment = {"LOCK_URL": url}
    if endless and endless.clock:
        environment |= fake_clock(endless.clock)

    command = [str(executable), program.name]
    with subprocess.Popen(command, env=environment, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, text=True) as process:
        assert process.stdout
        limit = Timer(TIME_LIMIT_SECONDS, process.kill)
        limit.start()
        missed_event = ""
        if endless:
            if any(line.startswith(endless.event) for line in process.stdout):
                process.terminate()
            else:
                missed_event = f"(it did not print `{endless.event}`)"
        _, errors = process.communicate()
        limit.cancel()
    return process.returncode, errors + missed_event


def refusal(program: Program, store: Store) -> str | None:
    """The error that `main` must return if the program requires something that the store lacks."""
    requirements = "".join(re.findall(r"Require::(?:\w+\(\)\s*\.?)+", program.code))
    missing = [store.lacks[name] for name in re.findall(r"\w+", requirements) if name in store.lacks]
    if not missing:
        return None
    return f"unsupported: the backend `{store.name}` has no {', no '.join(missing)}"


def test(executable: Path, program: Program, store: Store) -> str:
    """Returns the result in libtest's format, which `summary.py` reads."""
    if reason := reason_not_run(program):
        return f"ignored, not applicable: {reason}"

    if error := refusal(program, store):
        endless = None
        expected = (1, f"Error: {error}\n")
    else:
        endless = next((entry for key, entry in ENDLESS.items() if program.matches(*key)), None)
        expected = (endless.status if endless else 0, "")

    for package in os.environ.get("LOCKKIT_MISSING_PACKAGES", "").split():
        if package == store.package or (package == "faketime" and endless and endless.clock):
            return f"ignored, not installed: {package}"

    with server(executable, store) as url:
        actual = run(executable, program, url, endless)
    return "ok" if actual == expected else f"FAILED\n! exit status and stderr: {actual}, expected {expected}"


def main() -> None:
    programs = list(find_programs(ROOT))
    for key in [*NOT_RUN, *ENDLESS]:
        if sum(program.matches(*key) for program in programs) != 1:
            sys.exit(f"the entry {key} of guides.py must match exactly one program")

    results = []
    with tempfile.TemporaryDirectory() as directory:
        runnable = [program for program in programs if not reason_not_run(program)]
        executable = build(runnable, Path(directory), cargo_build("test", *sys.argv[1:], "--no-run"))
        for program in programs:
            for store in STORES:
                results.append(test(executable, program, store))
                print(f"test {program.name} on {store.name} ... {results[-1]}", flush=True)

    failed = sum(result.startswith("FAILED") for result in results)
    print(f"test result: {'FAILED' if failed else 'ok'}. {results.count('ok')} passed; {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
