#!/usr/bin/env python3
"""Checks the links, quoted messages and code blocks of every Markdown file: `docs.py PATH_OF_LOCKKIT`.

Commands are not run, because they name the reader's servers. lockkit's are checked for unknown flags
and malformed values, but not for missing or conflicting arguments. SQL blocks are not checked.
"""

import json
import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^ *```(\w*)[^\n]*\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
# The files that compile the Rust blocks of the pages that they include.
RUST_TESTS = [
    "src/lib.rs",
    "examples/lockfile/tests/guide.rs",
    "examples/other-drivers/tests/guide.rs",
]
# Of the README and `docs/`, as `wc -w` counts them.
MAX_WORDS = 27_000


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


@cache
def packages() -> dict[str, Any]:
    metadata = json.loads(output("cargo", "metadata", "--locked", "--no-deps", "--format-version=1"))
    return {package["name"]: package for package in metadata["packages"]}


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", BLOCK.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def check_links(page: Path) -> Iterator[str]:
    prose = BLOCK.sub("", page.read_text())
    for link in re.findall(r'(?:\]\(|src=")([^)"\s]+)', prose):
        if "://" in link:
            continue
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            yield f"broken link to {link}"
    for path in re.findall(r"`((?:docs|examples|scripts)/[\w./-]+)`", prose):
        if not (ROOT / path).exists():
            yield f"{path} does not exist"


def check_features(package: str, features: list[str]) -> Iterator[str]:
    if package not in packages():
        yield f"there is no package `{package}`"
        return
    for feature in features:
        if feature not in packages()[package]["features"]:
            yield f"`{package}` has no feature `{feature}`"


def check_command(words: list[str], lockkit: str) -> Iterator[str]:
    own = words[: words.index("--")] if "--" in words else words
    if Path(own[0]).name == "lockkit":
        # The arguments are parsed in order, so an invalid one is reported instead of the help.
        result = subprocess.run([lockkit, *own[1:], "--help"], check=False, capture_output=True, text=True)
        if result.returncode != 0:
            yield f"{shlex.join(words)}: {result.stderr.strip()}"
    elif own[0] == "cargo":
        following = dict(pairwise(own))
        features = following["--features"].split(",") if "--features" in following else []
        yield from check_features(following.get("-p", "lockkit"), features)
    elif own[0].startswith(("examples/", "scripts/")) and not (ROOT / own[0]).exists():
        yield f"{own[0]} does not exist"


def script_of(language: str, text: str) -> str:
    """Returns the shell commands of a code block."""
    match language:
        case "sh":
            return text
        case "console":
            return "\n".join(re.findall(r"^\$ (.*)", text, re.MULTILINE))
        case "crontab":
            return text.split(maxsplit=5)[5]
    return ""


def commands(script: str) -> Iterator[list[str]]:
    for command in re.split(r"\n| \| | && ", script.replace("\\\n", " ")):
        words = shlex.split(command, comments=True)
        while words and re.match(r"\w+=", words[0]):
            words.pop(0)
        if words:
            yield words


def check_script(script: str, lockkit: str) -> Iterator[str]:
    syntax = subprocess.run(["bash", "-n"], input=script, check=False, capture_output=True, text=True)
    if syntax.returncode != 0:
        yield syntax.stderr.strip()
        return
    for words in commands(script):
        yield from check_command(words, lockkit)


def check_toml(text: str) -> Iterator[str]:
    try:
        tables = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        yield f"invalid TOML: {error}"
        return
    for table in ("dependencies", "dev-dependencies"):
        yield from check_features("lockkit", tables.get(table, {}).get("lockkit", {}).get("features", []))


def check_excerpt(text: str) -> Iterator[str]:
    """An excerpt names its source file on its first line. rustdoc skips it, because its tag is `rs`."""
    first_line, _, code = text.partition("\n")
    source = ROOT / first_line.removeprefix("// From ")
    if not source.is_file() or " ".join(code.split()) not in " ".join(source.read_text().split()):
        yield f"this excerpt is not in its source file: {first_line}"


@cache
def product_source() -> str:
    """The product's source code, with continued string literals joined."""
    names = output("git", "ls-files", "src/*.rs", "lockkit-*/src/*.rs").splitlines()
    source = "".join((ROOT / name).read_text() for name in names if (ROOT / name).exists())
    return re.sub(r"\\\n\s*", "", source)


def check_messages(page: Path) -> Iterator[str]:
    """A heading in quotation marks is part of a message."""
    for message in re.findall(r'^#+ "(.*)"$', page.read_text(), re.MULTILINE):
        if message not in product_source():
            yield f'no message contains "{message}"'


def check_blocks(page: Path, lockkit: str) -> Iterator[str]:
    for language, text in BLOCK.findall(page.read_text()):
        match language:
            case "rust":
                include = f'../{page.relative_to(ROOT)}")'
                if not any(include in (ROOT / test).read_text() for test in RUST_TESTS):
                    yield f"no test compiles its Rust blocks; include it in {RUST_TESTS[0]}"
            case "rs":
                yield from check_excerpt(text)
            case "sh" | "console" | "crontab":
                yield from check_script(script_of(language, text), lockkit)
            case "toml":
                yield from check_toml(text)


def check_size() -> Iterator[str]:
    words = sum(len(page.read_text().split()) for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")])
    if words > MAX_WORDS:
        yield f"the manual has {words} words, but may have {MAX_WORDS}; move details to the code that they concern"


def main() -> None:
    lockkit = sys.argv[1]
    names = output("git", "ls-files", "--cached", "--others", "--exclude-standard", "*.md").splitlines()
    pages = [ROOT / name for name in names if (ROOT / name).exists()]
    problems = [
        (page, text)
        for page in pages
        for text in [*check_links(page), *check_messages(page), *check_blocks(page, lockkit)]
    ]
    problems += [(ROOT / "docs", text) for text in check_size()]
    dockerfile = ROOT / "examples/deploy/Dockerfile"
    steps = re.findall(r"^RUN (.*)", dockerfile.read_text().replace("\\\n", " "), re.MULTILINE)
    problems += [(dockerfile, text) for text in check_script("\n".join(steps), lockkit)]
    for path, text in problems:
        print(f"{path.relative_to(ROOT)}: {text}")
    print(f"{len(pages)} pages, {len(problems)} problems")
    sys.exit(1 if problems else 0)


if __name__ == "__main__":
    main()
