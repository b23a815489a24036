#!/usr/bin/env python3
"""Plants bugs, one at a time, and sees whether the tests find them.

  scripts/planted-bugs.py            all of them
  scripts/planted-bugs.py etcd fence those whose names have one of these words
  scripts/planted-bugs.py --check    only looks whether each still has its place; builds nothing

`planted-bugs/` describes them: what is replaced where, the promise of `docs/reference/guarantees.md` that it breaks,
the test that must fail, and what that must say. All are built at once, into a copy of the tree below
`target/`, where an environment variable chooses one: the tree itself never has any of them.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
COPY = TARGET / "planted-bugs"
CHOICE = "LOCKKIT_PLANTED_BUG"
PROMISES = 18
# Tests mostly wait, but each starts its servers.
AT_A_TIME = 3
LIMIT = 400
# Some bugs show only in a race, which one run can miss, especially on a busy machine.
ATTEMPTS = 5

# Joins the crate that all others use.
SWITCH = f"""
extern crate self as lockkit_core;

/// Whether this bug is planted.
pub fn planted(bug: &str) -> bool {{
    static CHOICE: std::sync::LazyLock<String> =
        std::sync::LazyLock::new(|| std::env::var("{CHOICE}").unwrap_or_default());
    *CHOICE == bug
}}
"""


def listed(value):
    return value if isinstance(value, list) else [value]


def read_bugs():
    bugs = []
    for path in sorted((ROOT / "planted-bugs").glob("*.toml")):
        bugs += tomllib.loads(path.read_text())["bug"]
    return bugs


def target_and_filter(test):
    """`redis::clause::promise` is a case of the suite, `package/tests/target#test` or
    `package/src/lib.rs#test` any other test. Tests of the root package omit `package/`."""
    path, found, name = test.partition("#")
    if not found:
        return (COPY.name, "backends"), test
    package = path.split("/")[0]
    return (COPY.name if package in ("src", "tests") else package, Path(path).stem), name


def suite():
    """What runs where, as the checked-in table has it."""
    _, backends, *groups = (ROOT / "conformance-tests/RUNS.md").read_text().split("\n## ")
    runs = set()
    for group in groups:
        skipped = ", ".join(re.findall(r"(?m)^Skipped on (.*?): ", group)).split(", ")
        names = [name for name in re.findall(r"(?m)^- (.*)", backends) if name not in skipped]
        runs |= {f"{name}::{case}" for name in names for case in re.findall(r"(?m)^- `(.*)`", group)}
    return runs


def exists(test, runs):
    _, name = target_and_filter(test)
    if "#" not in test:
        return test in runs or test.endswith("::torture")
    word = f"fn {name.split('::')[-1]}("
    return any(word in path.read_text() for path in (ROOT / test.split("/")[0]).rglob("*.rs"))


def check(bugs):
    """What is wrong with the descriptions, one line each."""
    runs = suite()
    wrong = []
    names = [bug["name"] for bug in bugs]
    wrong += [f"{name}: described twice" for name in set(names) if names.count(name) > 1]
    for bug in bugs:
        for edit in bug["edit"]:
            count = (ROOT / edit["file"]).read_text().count(edit["find"])
            if count != 1:
                wrong.append(f"{bug['name']}: {edit['file']} has {count} places like\n{edit['find']}")
        wrong += [f"{bug['name']}: there is no test {test}" for test in listed(bug["test"]) if not exists(test, runs)]
    kept = {bug["promise"] for bug in bugs}
    wrong += [f"no bug breaks promise {n} of docs/reference/guarantees.md" for n in range(1, PROMISES + 1) if n not in kept]
    return wrong


def planted_files(bugs):
    """The changed files, by their paths."""
    edits = {}
    for bug in bugs:
        condition = f'lockkit_core::planted("{bug["name"]}")'
        for edit in bug["edit"]:
            plant = re.sub(r"\bPLANTED\b", lambda _: condition, edit["plant"])
            edits.setdefault(edit["file"], []).append((edit["find"], plant))
    files = {}
    for file, changes in edits.items():
        text = (ROOT / file).read_text()
        places = sorted(((text.index(find), find, plant) for find, plant in changes), reverse=True)
        end = len(text)
        for at, find, plant in places:
            if at + len(find) > end:
                sys.exit(f"{file}: two bugs want the same place:\n{find}")
            text, end = text[:at] + plant + text[at + len(find):], at
        files[file] = text
    core = "lockkit-core/src/lib.rs"
    files[core] = files.get(core, (ROOT / core).read_text()) + SWITCH
    files["Cargo.toml"] = another_version((ROOT / "Cargo.toml").read_text())
    return files


def another_version(manifest):
    """Else cargo would take what is built here for the tree's own, and have the bugs in its programs."""
    version = tomllib.loads(manifest)["workspace"]["package"]["version"]
    return re.sub(rf'"(=?){re.escape(version)}"', rf'"\g<1>{version}-planted"', manifest)


def copy_tree(planted):
    """Writes only what differs, so that only that is compiled again."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    files = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    files = [file for file in files if (ROOT / file).is_file()]
    for old in (path for path in COPY.rglob("*") if path.is_file()):
        if str(old.relative_to(COPY)) not in {*files, "Cargo.lock"}:
            old.unlink()
    lock = [file for file in ["Cargo.lock"] if (ROOT / file).is_file()]
    for file in {*files, *lock}:
        data = planted[file].encode() if file in planted else (ROOT / file).read_bytes()
        path = COPY / file
        if not path.is_file() or path.read_bytes() != data:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)


def build(targets):
    """The test programs, by package and target, with the folders that they are run in."""
    tests = [word for name in sorted({name for _, name in targets} - {"lib"}) for word in ("--test", name)]
    command = ["cargo", "test", "--workspace", "--no-run", "--message-format=json-render-diagnostics"]
    command += ["--target-dir", str(TARGET), "--lib", *tests]
    # The bugs are no model of style.
    built = subprocess.run(command, cwd=COPY, stdout=subprocess.PIPE, text=True)
    if built.returncode != 0:
        sys.exit("the planted bugs do not compile")
    programs = {}
    for line in built.stdout.splitlines():
        message = json.loads(line)
        if message.get("executable") and message["profile"]["test"]:
            folder = Path(message["manifest_path"]).parent
            name = "lib" if "lib" in message["target"]["kind"] else message["target"]["name"]
            programs[folder.name, name] = (message["executable"], folder)
    return programs


def run(programs, test, bug):
    """Whether it failed, and what it said."""
    target, name = target_and_filter(test)
    program, folder = programs[target]
    environment = {**os.environ, CHOICE: bug, "RUST_BACKTRACE": "0"}
    try:
        done = subprocess.run([program, "--exact", name], cwd=folder, env=environment, timeout=LIMIT,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        return done.returncode != 0, done.stdout.decode(errors="replace")
    except subprocess.TimeoutExpired as hung:
        return True, (hung.stdout or b"").decode(errors="replace") + "\n(hangs)"


def outcome(programs, bug):
    """Whether a test found it and said what is wrong, and the lines about it."""
    start, said = time.monotonic(), []
    for test in listed(bug["test"]):
        for attempt in range(1, ATTEMPTS + 1):
            failed, output = run(programs, test, bug["name"])
            if failed:
                break
        found = next((text for text in listed(bug["says"]) if text in output), None)
        if failed and found:
            lines = [line.strip() for line in output.splitlines() if found in line]
            return True, f"caught  {bug['name']} ({time.monotonic() - start:.0f} s, attempt {attempt})\n        {lines[0][:160]}"
        said.append(f"{test} {'says something else:' if failed else 'passes'}\n{output[-3000:] if failed else ''}")
    return False, f"MISSED  {bug['name']} (promise {bug['promise']})\n" + "\n".join(said)


def main():
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--check", action="store_true", help="look whether each still has its place")
    arguments.add_argument("words", nargs="*", help="only bugs whose names have one of these")
    arguments = arguments.parse_args()
    bugs = read_bugs()
    if wrong := check(bugs):
        sys.exit("\n".join(wrong))
    planted = planted_files(bugs)
    if arguments.check:
        print(f"{len(bugs)} bugs have their places")
        return
    copy_tree(planted)
    wanted = [bug for bug in bugs if not arguments.words or any(word in bug["name"] for word in arguments.words)]
    programs = build({target_and_filter(test)[0] for bug in bugs for test in listed(bug["test"])})
    caught = 0
    with ThreadPoolExecutor(AT_A_TIME) as pool:
        for found, text in pool.map(lambda bug: outcome(programs, bug), wanted):
            caught += found
            print(text, flush=True)
    print(f"{caught} of {len(wanted)} planted bugs were caught")
    sys.exit(caught != len(wanted))


if __name__ == "__main__":
    main()
