#!/usr/bin/env bash
# Whether Prometheus understands the alert rules of `examples/observed` and the queries of its dashboard.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
promtool=$(command -v promtool || true)
if [ -z "$promtool" ]; then
    # Taken out of its package: installed, that would start a server.
    say "\`promtool\` is missing: apt-get download prometheus, for this check alone"
    (cd "$scratch" && apt-get download -qq prometheus && dpkg-deb --extract prometheus_*.deb .) &&
        promtool=$scratch/usr/bin/promtool ||
        fail "could not download promtool"
fi

"$promtool" check rules examples/observed/alerts.yaml
"$promtool" test rules examples/observed/alerts_test.yaml
# A rule for each query, as Grafana would fill it in.
python3 - >"$scratch/dashboard.yaml" <<'PY'
import json

def queries(part):
    if isinstance(part, dict):
        yield from ([part["expr"]] if "expr" in part else [])
        part = part.values()
    elif not isinstance(part, list):
        return
    for inner in part:
        yield from queries(inner)

dashboard = json.load(open("examples/observed/dashboard.json"))
rules = [
    {"record": f"query:{number}", "expr": query.replace("$__rate_interval", "5m").replace("$backend", ".*").replace("$lock", ".*")}
    for number, query in enumerate(queries(dashboard["panels"]))
]
assert rules, "a dashboard without queries"
print(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
PY
"$promtool" check rules "$scratch/dashboard.yaml"
