#!/usr/bin/env python3
"""Checks the report and the timeline that examples/failover/run.sh has written to a directory."""

import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from xml.dom import minidom

Json = dict[str, Any]

SENTINEL = "redis-sentinel"
ETCD = "etcd"
ASYNC = "postgres-async"
SYNC = "postgres-sync"
ALL_FAULTS = ["failover", "partitioned", "majority"]
FAILOVERS = ["failover", "partitioned"]


def check_trials(services: dict[str, Json]) -> None:
    def expect(names: list[str], faults: list[str], what: str, holds: Callable[[Json], bool]) -> None:
        for name in names:
            trials = {trial["fault"]: trial for trial in services[name]["injected_faults"]}
            for fault in faults:
                trial = trials[fault]
                if trial["result"] != "tested" or not holds(trial):
                    trial.pop("timeline", None)
                    sys.exit(f"{name}, {fault}: expected {what}: {trial}")

    expect([SENTINEL, ETCD, ASYNC, SYNC], ALL_FAULTS, "a recovery", lambda t: t["recovery_ms"] is not None)
    expect([ETCD, ASYNC, SYNC], ALL_FAULTS, "no overlap", lambda t: t["two_holders_ms"] == 0)
    expect([SENTINEL], ["failover", "majority"], "no overlap", lambda t: t["two_holders_ms"] == 0)
    expect([SENTINEL, ASYNC], FAILOVERS, "a grace period", lambda t: t.get("grace_period_ms", 0) > 0)
    expect([SYNC], FAILOVERS, "no grace period", lambda t: "grace_period_ms" not in t)
    expect([SENTINEL], ["partitioned"], "an overlap", lambda t: t["two_holders_ms"] > 0)
    expect([SENTINEL], ["partitioned"], "fenced writes", lambda t: t["stale_writes_rejected"] == t["stale_writes"])
    expect([ETCD, SYNC], ["majority"], "grants to stop", lambda t: t["longest_gap_ms"] > t["ttl_ms"])


def check_verdicts(services: dict[str, Json]) -> None:
    ratings = {SENTINEL: "efficiency_only", ASYNC: "efficiency_only", SYNC: "correctness", ETCD: "correctness"}
    # Debian's etcd can revoke live leases.
    if any(failure["name"] == "lease-revocation" for failure in services[ETCD]["deployment"].get("failures", [])):
        ratings[ETCD] = "efficiency_only"

    for name, rating in ratings.items():
        verdict = services[name]["verdict"]
        if verdict["rating"] != rating:
            sys.exit(f"{name}: expected the verdict {rating}: {verdict}")


def main() -> None:
    report = json.loads(Path(sys.argv[1], "report.json").read_text())
    services = {service["name"]: service for service in report["services"]}
    check_trials(services)
    check_verdicts(services)

    timeline = minidom.parse(f"{sys.argv[1]}/timeline.svg")
    if ">two holders<" not in timeline.toxml():
        sys.exit("the timeline does not show two holders")


if __name__ == "__main__":
    main()
