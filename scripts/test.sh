#!/usr/bin/env bash
# Installs what is missing and runs the tests. See docs/internals/testing.md.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test/setup.sh

standard=(lint build docs tests conformance chaos)
full=("${standard[@]}" timing examples features interop mysql current-servers deployments disk
    portable-clock external-backend planted-bugs semver compatibility targets install)
logs=${CARGO_TARGET_DIR:-target}/test-logs

usage() {
    printf 'Usage: scripts/test.sh [--full] [--strict] [PART...]\n\nStandard parts: %s\nWith --full, also: %s\n' \
        "${standard[*]}" "${full[*]:${#standard[@]}}"
    echo "--strict fails if the Kubernetes tests cannot run."
}

# contains WORD LIST...
contains() { [[ " ${*:2} " == *" $1 "* ]]; }

# `timeout` gives the part a process group of its own, so interrupts are forwarded to it.
# Background jobs ignore SIGINT and SIGQUIT, and nohup adds SIGHUP. The CLI tests send these
# signals, so their default handling is restored.
run_part() {
    : >"$logs/$1.log"
    CARGO_TERM_COLOR=never timeout --verbose "$limit" env --default-signal \
        scripts/test/part.sh "$tier" "$1" </dev/null >"$logs/$1.log" 2>&1 &
    local pid=$! status=0
    trap 'kill "$pid" 2>/dev/null; exit 130' INT TERM HUP
    show_failures "$1" "$pid" &
    wait "$pid" || status=$?
    wait
    return "$status"
}

# show_failures PART PID: prints the failures in the part's log as they happen, until PID exits.
show_failures() {
    tail --lines=+1 --follow --sleep-interval=0.2 --pid="$2" "$logs/$1.log" |
        grep --text --line-buffered -E '^! |^test .* \.\.\. FAILED' || true
}

# Parts select their tests by name, and libtest does not report what a filter misses.
ran_its_tests() {
    local tagged ran files=('*.rs')
    [ -z "$LOCKKIT_SKIP_KUBERNETES" ] || files+=(':!lockkit-k8s' ':!*kubernetes*')
    tagged=$(git grep --untracked -F "\"full tier: $1\"" -- "${files[@]}" | wc -l)
    ran=$(grep --text -c '^test .* \.\.\. ok' "$logs/$1.log")
    ((ran >= tagged)) || { echo "only $ran of the $tagged tests of this part ran" && false; }
}

tier=standard limit=40m strict=false available=("${standard[@]}") parts=()
for argument in "$@"; do
    case $argument in
        --full) tier=full limit=120m available=("${full[@]}") ;;
        --strict) strict=true ;;
        -h | --help) usage && exit ;;
        *) parts+=("$argument") ;;
    esac
done
[ ${#parts[@]} -gt 0 ] || parts=("${available[@]}")
for part in "${parts[@]}"; do
    contains "$part" "${available[@]}" || { usage >&2 && fail "the $tier tier has no part \`$part\`"; }
done

install_build_tools
install_linters
install_servers
export LOCKKIT_SKIP_KUBERNETES=
install_kubernetes || LOCKKIT_SKIP_KUBERNETES=1
if contains interop "${parts[@]}"; then install_foreign_clients; fi
if contains deployments "${parts[@]}"; then install_deployments; fi

mkdir -p "$logs"
failed=() written=()
for part in "${parts[@]}"; do
    say "$part (log: $logs/$part.log)"
    start=$SECONDS result=ok
    if ! run_part "$part" || ! ran_its_tests "$part"; then
        failed+=("$part") result=FAILED
        sed -E '/^! |^test .* \.\.\. (ok|ignored)/d' "$logs/$part.log"
    fi
    written+=("$logs/$part.log")
    echo "$part: $result in $((SECONDS - start)) s"
done

say "summary of the $tier tier, after $SECONDS s"
omitted=() deferred=${full[*]}
for part in "${full[@]}"; do contains "$part" "${parts[@]}" || omitted+=("$part"); done
[ "$tier" = standard ] || deferred=${omitted[*]}
echo "Parts not run: ${omitted[*]:-none}"
if [ -n "$LOCKKIT_SKIP_KUBERNETES" ]; then
    echo "Kubernetes: not run, because kube-apiserver could not be installed (see docs/internals/testing.md)"
    if $strict; then failed+=(kubernetes); fi
fi
awk -f scripts/test/summary.awk -v deferred="$deferred" -v list="$logs/not-run.txt" "${written[@]}" ||
    failed+=(summary)
[ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
