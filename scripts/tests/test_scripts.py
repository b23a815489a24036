"""Tests a copy of scripts/test.sh, as an unprivileged user and with fake programs on PATH."""

import os
import shutil
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent
NOBODY = 65534
TOOLS = """bash cat cp cut dirname echo env fold grep id mkdir mktemp mv nice python3 realpath rm sed sleep
sort tail timeout touch wc xargs"""

# Logs its arguments, and starts the programs in `executables/` through the configured runner.
CARGO = r"""
echo "$*" >>cargo.log
case $1 in
    metadata) echo '{"kind":["test"],"name":"integration"}'; exit ;;
    clippy) [ "$2" = --version ] || exec clippy; exit ;;
    test) [[ $* != *--doc* ]] || exit 0 ;;
    *) exit ;;
esac
[[ $* =~ runner=\[(.*)\] ]] && eval "runner=(${BASH_REMATCH[1]//,/ })"
echo "    Finished test profile"
status=0
for executable in executables/*; do CARGO_PKG_NAME=lockkit "${runner[@]}" "$executable" || status=101; done
exit $status
"""
APT_GET = 'if [ "$1" = install ]; then echo "$4" >>installed.log; cp bin/cc "bin/fake-$4"; fi'
NO_REDIS = "`redis-server` is missing; on Debian it is in the package `redis-server`"


def libtest_report(**failures):
    """Returns libtest's output for tests that panic with the given messages."""
    text = "".join(f"test {name} ... FAILED\n" for name in failures) + "\nfailures:\n\n"
    for name, message in failures.items():
        text += f"---- {name} stdout ----\n\nthread '{name}' panicked at a.rs:1:1:\n{message}\n\n"
    return f"{text}failures:\n\ntest result: FAILED. 0 passed; {len(failures)} failed; 0 ignored; 0 measured\n"


class Checkout(unittest.TestCase):
    def setUp(self):
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        shutil.copytree(SCRIPTS, self.root / "scripts")
        for name in ["cc", "clippy", "git", "rustc", "shellcheck"]:
            self.program(f"bin/{name}")
        self.program("bin/protoc", "cat")
        self.program("bin/cargo", CARGO)
        self.program("executables/first")
        for name in TOOLS.split():
            (self.root / "bin" / name).symlink_to(shutil.which(name, path=os.defpath) or shutil.which(name))

        # The scripts also search outside PATH, where they would find this machine's servers.
        table = self.root / "scripts/test/packages.tsv"
        rows = [line.split("\t") for line in table.read_text().splitlines()[1:]]
        table.write_text("".join("\t".join([row[0], f"fake-{row[0]}", *row[2:]]) + "\n" for row in rows))
        self.packages = [row[0] for row in rows]

    def program(self, name, source=""):
        path = self.root / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"#!/usr/bin/env bash\n{source}\n")
        path.chmod(0o755)

    def prints(self, output, status):
        self.program("executables/first", f"cat <<'END'\n{output}\nEND\nexit {status}")

    def install_all_except(self, *missing):
        for package in set(self.packages) - set(missing):
            self.program(f"bin/fake-{package}")

    def words(self, name):
        path = self.root / name
        return path.read_text().split() if path.exists() else []

    def expect(self, status, *arguments, **variables):
        user = None
        if os.getuid() == 0:
            user = NOBODY
            subprocess.run(["chown", "-hR", str(user), self.root], check=True)
        result = subprocess.run(
            [self.root / "scripts/test.sh", *arguments],
            env={"PATH": str(self.root / "bin"), "HOME": str(self.root), **variables},
            user=user,
            cwd=self.root,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )
        self.assertEqual(result.returncode, status, result.stdout)
        return result.stdout


class Installation(Checkout):
    def setUp(self):
        super().setUp()
        self.program("bin/apt-get", APT_GET)
        self.program("bin/sudo", 'exec "$@"')

    def test_each_part_installs_only_what_it_needs(self):
        self.program("scripts/test/part.sh")
        tools = ["openssl", "faketime", "util-linux", "bsdutils", "procps"]
        for part, installed in [("lint", []), ("sqlite", tools), ("redis", [*tools, "redis-server", "redis-tools"])]:
            self.expect(0, "--strict", part)
            self.assertEqual(self.words("installed.log"), installed)

        self.assertIn("Kubernetes: not run", self.expect(0))
        self.assertCountEqual([*self.words("installed.log"), "kubernetes-server"], self.packages)

    def test_a_complete_machine_skips_nothing(self):
        self.install_all_except()
        self.assertNotIn("not run", self.expect(0, "--strict", "quick-suite", "sqlite").lower())
        self.assertNotIn("--skip=", "".join(self.words("cargo.log")))
        self.assertEqual(self.words("installed.log"), [])

    def test_without_root_the_installed_stores_run(self):
        self.program("bin/sudo", "echo refused >>sudo.log; exit 1")
        self.install_all_except("etcd-server", "pgbouncer")
        output = self.expect(0, "quick-suite")
        self.assertIn("etcd: not run", output)
        self.assertIn("Kubernetes: not run", output)
        self.assertNotIn("PostgreSQL: not run", output)
        skips = [word for word in self.words("cargo.log") if word.startswith("--skip=")]
        self.assertEqual(skips, ["--skip=etcd", "--skip=kubernetes", "--skip=postgres-pooler"])
        self.assertEqual(self.words("sudo.log"), ["refused"])

    def test_without_apt_get_only_a_required_store_fails(self):
        (self.root / "bin/apt-get").unlink()
        self.install_all_except("redis-server")
        self.assertIn("Redis: not run", self.expect(0, "quick-suite"))
        self.assertIn("failed: --strict", self.expect(1, "--strict", "quick-suite"))
        self.assertIn("cannot test redis without redis-server", self.expect(1, "redis"))


class Results(Checkout):
    def test_a_missing_server_skips_its_tests(self):
        self.install_all_except("redis-server")
        isolated = libtest_report(isolated=NO_REDIS)
        self.prints(f"test case ... ignored ({NO_REDIS})\n" + libtest_report(plain=NO_REDIS, isolated=isolated), 101)
        self.assertIn("(not installed: redis-server): 3", self.expect(0, "sqlite"))

        self.install_all_except()
        self.assertIn("FAILED plain", self.expect(1, "sqlite"))

    def test_a_missing_server_hides_no_other_failure(self):
        self.install_all_except("redis-server")
        self.prints(libtest_report(skipped=NO_REDIS, broken=f"two holders\nthread 'b' panicked at b:\n{NO_REDIS}"), 101)
        summary = self.expect(1, "tests").partition("==> summary")[2]
        self.assertIn("two holders", summary)
        self.assertIn("0 passed, 1 failed", summary)

        self.prints(libtest_report(crashes=NO_REDIS), 134)
        self.expect(1, "tests")

    def test_a_failed_case_is_shown_at_once_with_the_log_and_in_the_summary(self):
        self.prints("! redis::case failed:\n! two holders", 101)
        self.assertEqual(self.expect(1, "quick-suite").count("two holders"), 3)

    def test_a_skip_needs_a_valid_reason(self):
        self.install_all_except()
        for status, result in [
            (0, "ignored (not applicable: no queue)"),
            (0, "ignored, full tier: slow"),
            (1, "ignored, full tier: unknown"),
            (1, "ignored, flaky"),
            (1, "ignored"),
        ]:
            self.prints(f"test case ... {result}", 0)
            self.assertEqual("UNEXPECTED SKIP case" in self.expect(status, "quick-suite"), status == 1)


class Limit(Checkout):
    def test_a_build_that_advances_may_exceed_it(self):
        steps = """for _ in {1..7}; do echo '  Downloaded a'; sleep 0.5; done
                   for _ in {1..7}; do "$RUSTC_WRAPPER" rustc; sleep 0.5; done"""
        self.install_all_except()
        self.program("executables/first", steps)
        self.expect(0, "quick-suite", LOCKKIT_PART_LIMIT="3")

    def test_a_stuck_build_fails_even_if_it_prints(self):
        self.program("executables/first", "echo '   Compiling a'; while sleep 0.2; do echo retrying; done")
        self.assertIn("nor advanced its build for 1 s", self.expect(1, "quick-suite", LOCKKIT_PART_LIMIT="1"))


class Workers(Checkout):
    def test_each_executable_runs_once_and_either_worker_can_fail(self):
        self.install_all_except()
        for failing in [None, "first", "second"]:
            (self.root / "ran.log").unlink(missing_ok=True)
            for name, other in [("first", "second"), ("second", "first")]:
                meet = f"echo {name} >>ran.log; until grep -q {other} ran.log; do sleep 0.05; done"
                self.program(f"executables/{name}", f"{meet}; exit {int(name == failing)}")
            self.expect(1 if failing else 0, "tests")
            self.assertCountEqual(self.words("ran.log"), ["first", "second"])

    def test_clippy_runs_beside_the_tests_and_stops_with_them(self):
        # At the lowest priority, it would take minutes to start on a busy machine.
        (self.root / "bin/nice").unlink()
        self.program("bin/nice", 'exec "${@:3}"')
        self.program("bin/clippy", "trap 'touch stopped' EXIT; touch started; sleep 100")
        self.program("executables/first", "until [ -e started ]; do sleep 0.05; done")
        self.expect(0, "--rest", "tests")

        deadline = time.monotonic() + 30
        while not (self.root / "stopped").exists():
            self.assertLess(time.monotonic(), deadline, "clippy is still running")
            time.sleep(0.05)


if __name__ == "__main__":
    unittest.main()
