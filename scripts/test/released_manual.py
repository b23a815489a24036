"""Tests the Rust blocks, commands and manifests of a release's manual with the current code."""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import guides
from libraries import Build
from trial import Outcome, execute, rustc

import docs

PAGES = ["README.md", "docs/backends/*.md", "docs/guide/*.md", "docs/reference/*.md", "examples/**/README.md"]
# Its Rust blocks are the programs of `examples/other-drivers`, and are tested there.
OTHER_DRIVERS_PAGE = "docs/guide/fencing.md"

STORE_OPTIONS = {"--url", "--url-file", "--lock", "--config"}
# What remains of a command that could still reach one of the reader's hosts.
OTHER_STORE = re.compile(r"://|k8s:|--(?:url|lock|config|migrate)")


@dataclass
class Block:
    page: str
    line: int
    language: str
    text: str
    is_doctest: bool

    @property
    def name(self) -> str:
        return f"{self.page}:{self.line}"


def find_blocks(release: Path) -> Iterator[Block]:
    crate_root = (release / "src/lib.rs").read_text()
    for path in sorted(path for pattern in PAGES for path in release.glob(pattern)):
        page = str(path.relative_to(release))
        text = path.read_text()
        for match in docs.BLOCK.finditer(text):
            line = text.count("\n", 0, match.start()) + 1
            is_doctest = f'"../{page}"' in crate_root and match[0].split()[0] == "```rust"
            yield Block(page, line, match[1], match[2], is_doctest)


def check_rust(block: Block, build: Build) -> str:
    """Compiles the block, and runs it if the release ran it as a doctest. The others name the reader's hosts."""
    code = block.text if "fn main" in block.text else f"fn main() {{ {block.text} }}"
    with TemporaryDirectory() as directory:
        source = Path(directory, "block.rs")
        # With this padding, compiler errors and panics have the line numbers of the page.
        source.write_text("\n" * block.line + code)
        executable = Path(directory, "block")
        flags = build.link_flags(build.libraries)
        if not block.is_doctest:
            return rustc(source, executable, [*flags, "--emit=metadata"])
        return rustc(source, executable, flags) or execute([executable], Path(directory))


def without_store(words: list[str]) -> tuple[list[str], str]:
    """Returns a `lockkit run` command without its store and with `true` as its work, and the store that it named."""
    work = len(words) - words[::-1].index("--")
    remaining = iter(words[:work])
    command = []
    store = ""
    for word in remaining:
        option, _, value = word.partition("=")
        if option in STORE_OPTIONS:
            store = value or next(remaining)
        else:
            command.append(word)

    if OTHER_STORE.search(" ".join(command)):
        raise SystemExit(f"cannot replace the store of `{' '.join(words)}`")
    return [*command, "true"], store


@dataclass
class Tool:
    """Tests the manual's commands with the current `lockkit`."""

    executable: Path
    # The program that starts a server for `guides.server`.
    servers: Path
    # Whether the release had a default store. Otherwise its manual assumes that LOCKKIT_URL is set.
    has_default_store: bool

    def run(self, words: list[str]) -> str:
        """Runs `lockkit run`. A new server replaces its store, and keeps the parameters of its URL."""
        command, url = without_store(["lockkit", *words[1:]])
        # A requirement implies a server in LOCKKIT_URL.
        uses_default_store = self.has_default_store and not url and "--require" not in command
        with TemporaryDirectory() as home:
            environment = {"HOME": home, "PATH": f"{self.executable.parent}:{os.defpath}"}
            if uses_default_store or "--local" in command:
                return execute(command, Path(home), environment)

            # etcd meets every requirement.
            stores = {store.name: store for store in guides.STORES}
            store = stores.get(url.partition(":")[0], stores["etcd"])
            _, separator, parameters = url.partition("?")
            with guides.server(self.servers, store) as server_url:
                environment["LOCKKIT_URL"] = server_url + separator + parameters
                return execute(command, Path(home), environment)

    def check_script(self, script: str) -> str:
        """Only `lockkit run` is run. The other subcommands need a state that the page describes in prose."""
        problems: list[str] = []
        for words in docs.commands(script):
            program = Path(words[0]).name
            if program in ("lockkit", "cargo"):
                problems += docs.check_command(words, str(self.executable))
            if program == "lockkit" and words[1] == "run":
                problems.append(self.run(words))
        return "\n".join(filter(None, problems))


def run_on_stores(program: guides.Program, executable: Path) -> str:
    results = {store.name: guides.test(executable, program, store) for store in guides.STORES}
    return "\n".join(f"on {store}: {result}" for store, result in results.items() if result.startswith("FAILED"))


def test_manual(release: Path, build: Build) -> Iterator[Outcome]:
    blocks = list(find_blocks(release))
    rust_blocks = [block for block in blocks if block.language == "rust" and block.page != OTHER_DRIVERS_PAGE]
    failures = {block.name: check_rust(block, build) for block in rust_blocks}

    # The programs share one executable, so those that have already failed are left out.
    programs = {
        program.name: program
        for program in guides.find_programs(release)
        if program.page != OTHER_DRIVERS_PAGE and not guides.reason_not_run(program) and not failures[program.name]
    }
    has_default_store = "--local" not in (release / "docs/reference/cli.md").read_text()
    with TemporaryDirectory() as directory:
        executable = guides.build(list(programs.values()), Path(directory), build)
        tool = Tool(build.executables["lockkit"], executable, has_default_store)
        for block in blocks:
            if block.name in programs:
                yield Outcome(block.name, run_on_stores(programs[block.name], executable))
            elif block.name in failures:
                yield Outcome(block.name, failures[block.name])
            elif block.language == "toml" and "lockkit" in block.text:
                yield Outcome(block.name, "\n".join(docs.check_toml(block.text)))
            elif "lockkit" in (script := docs.script_of(block.language, block.text)):
                yield Outcome(block.name, tool.check_script(script))
