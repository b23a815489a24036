#!/usr/bin/env python3
"""Checks that each manifest in the documentation works beside the default features of its store's driver.

A manifest is a TOML block with dependencies, or the `cargo add` commands of a block. It must resolve, and
give rustls exactly one crypto provider. Otherwise the application's own client panics when it sets up TLS.
This needs the registry, but builds nothing.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

from docs import BLOCK, ROOT, output, packages

DRIVERS = {
    "lockkit-etcd": "etcd-client",
    "lockkit-k8s": "kube",
    "lockkit-redis": "redis",
    "lockkit-sql": "sqlx",
    "lockkit-zk": "zookeeper-client",
}
PACKAGE = '[workspace]\n[package]\nname = "application"\nedition = "2024"\n[lib]\npath = "lib.rs"\n'

Dependencies = dict[str, dict[str, Any]]


def dependencies_of(language: str, text: str) -> Dependencies:
    if language == "toml":
        tables = tomllib.loads(text)
        # A block may show a dependency's line without its table.
        entries = tables if "lockkit" in tables else tables.get("dev-dependencies", {}) | tables.get("dependencies", {})
        return {name: {"version": entry} if isinstance(entry, str) else entry for name, entry in entries.items()}

    dependencies = {}
    for name, version, flags in re.findall(r"cargo add ([\w-]+)@?(\S*)(.*)", text):
        features = ",".join(re.findall(r"(?:--features|-F)[ =](\S+)", flags))
        dependencies[name] = {"version": version or "*", "features": re.findall(r"[\w-]+", features)}
    return dependencies


def render(dependencies: Dependencies) -> str:
    """Returns a manifest that takes lockkit from this checkout, whichever source the page names."""
    manifest = PACKAGE
    for name, entry in dependencies.items():
        if name in packages():
            entry = {key: value for key, value in entry.items() if key.endswith("features")}
            entry["path"] = str(Path(packages()[name]["manifest_path"]).parent)
        manifest += f"[dependencies.{name}]\n"
        manifest += "".join(f"{key} = {json.dumps(value)}\n" for key, value in entry.items())
    return manifest


@cache
def resolve(manifest: str) -> str:
    """Returns a line for each package in the build, with its features."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "Cargo.toml")
        path.write_text(manifest)
        shutil.copy(ROOT / "Cargo.lock", directory)
        flags = ["--quiet", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p} {f}"]
        return output("cargo", "tree", f"--manifest-path={path}", *flags)


def check(dependencies: Dependencies) -> Iterator[str]:
    try:
        versions = dict(re.findall(r"^(\S+) v(\S+)", resolve(render(dependencies)), re.MULTILINE))
        drivers = {driver: {"version": versions[driver]} for crate, driver in DRIVERS.items() if crate in versions}
        tree = resolve(render(drivers | dependencies))
    except subprocess.CalledProcessError:
        yield "Cargo cannot resolve this manifest"
        return

    for features in set(re.findall(r"^rustls v\S+ (\S*)", tree, re.MULTILINE)):
        providers = sorted({"aws_lc_rs", "ring"}.intersection(features.split(",")))
        if len(providers) != 1:
            yield f"beside {' and '.join(drivers)}, rustls needs one crypto provider, but has {providers}"


def find_manifests() -> Iterator[tuple[str, Dependencies]]:
    for name in output("git", "grep", "--untracked", "-lE", "```toml|cargo add", "--", "*.md", "*.rs").splitlines():
        text = re.sub(r"^ *//[/!] ?", "", (ROOT / name).read_text(), flags=re.MULTILINE)
        for block in BLOCK.finditer(text):
            if dependencies := dependencies_of(block[1], block[2]):
                line = text.count("\n", 0, block.start()) + 1
                yield f"{name}:{line}", dependencies


def main() -> None:
    manifests = dict(find_manifests())
    problems = [f"! {place}: {text}" for place, dependencies in manifests.items() for text in check(dependencies)]
    print(*problems, f"{len(manifests)} manifests, {len(problems)} problems", sep="\n")
    sys.exit(1 if problems or not manifests else 0)


if __name__ == "__main__":
    main()
