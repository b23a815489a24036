#!/usr/bin/env bash
# Installs what is missing and runs the tests. See docs/internals/testing.md.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test/setup.sh
. scripts/test/output.sh

quick=(quick-build quick-suite quick-cli doctests)
standard=(lint build docs tests conformance chaos)
full=("${standard[@]}" slow timing examples features interop mysql current-servers deployments disk
    portable-clock external-backend other-drivers planted-bugs semver compatibility targets install
    lowest-versions)
mapfile -t stores < <(store_names)
logs=${CARGO_TARGET_DIR:-target}/test-logs

usage() {
    fold --spaces --width=100 <<EOF
Usage: scripts/test.sh [--ci | --rest | --full] [--strict] [PART...]

  (no flag)  the quick tier: every store passes the shared suite
  --ci       the CI tier: the quick tier, the lints, and the unit, integration, CLI and chaos tests
  --rest     the CI tier without the quick tier
  --full     the full tier
  --strict   fail if the Kubernetes tests cannot run

Parts of the quick tier: ${quick[*]}
Parts of the CI tier: ${standard[*]}
The CI tier for one store: ${stores[*]}
With --full, also: ${full[*]:${#standard[@]}}
EOF
}

# contains WORD LIST...
contains() { [[ " ${*:2} " == *" $1 "* ]]; }

# `timeout` gives the part a process group of its own, so interrupts are forwarded to it.
# Background jobs ignore SIGINT and SIGQUIT, and nohup adds SIGHUP. The CLI tests send these
# signals, so their default handling is restored.
run_part() {
    local log=$logs/$1.log
    : >"$log"
    CARGO_TERM_COLOR=never timeout --verbose "$limit" env --default-signal \
        scripts/test/part.sh "$scope" "$1" </dev/null >"$log" 2>&1 &
    local pid=$! status=0
    trap 'kill "$pid" 2>/dev/null; exit 130' INT TERM HUP
    show_failures "$log" "$pid" &
    show_progress "$log" "$pid" &
    wait "$pid" || status=$?
    wait
    return "$status"
}

# Parts select their tests by name, and libtest does not report what a filter misses.
ran_its_tests() {
    local tagged ran files=('*.rs')
    [ -z "$LOCKKIT_SKIP_KUBERNETES" ] || files+=(':!lockkit-k8s' ':!*kubernetes*')
    tagged=$(git grep --untracked -F "\"full tier: $1\"" -- "${files[@]}" | wc -l)
    ran=$(count_passed "$logs/$1.log")
    ((ran >= tagged)) || { echo "only $ran of the $tagged tests of this part ran" && false; }
}

tier=quick strict=false parts=()
for argument in "$@"; do
    case $argument in
        --ci | --rest | --full)
            contains "$tier" quick "${argument#--}" || fail "--$tier and $argument exclude each other"
            tier=${argument#--}
            ;;
        --strict) strict=true ;;
        -h | --help) usage && exit ;;
        *) parts+=("$argument") ;;
    esac
done

available=("${quick[@]}" "${standard[@]}" "${stores[@]}")
[ "$tier" != full ] || available=("${quick[@]}" "${full[@]}")
for part in "${parts[@]}"; do
    contains "$part" "${available[@]}" && continue
    usage >&2
    ! contains "$part" "${full[@]}" || fail "the part \`$part\` needs --full"
    ! contains "$part" "${stores[@]}" || fail "the store \`$part\` cannot be combined with --full"
    fail "there is no part or option \`$part\`"
done

# scripts/test/part.sh describes the scopes.
title=${parts[*]} not_run='' scope=standard limit=40m
case $tier in
    rest) scope=rest ;;
    full) scope=full limit=120m ;;
esac
if [ ${#parts[@]} = 0 ]; then
    case $tier in
        quick) title="the quick tier" parts=("${quick[@]}") ;;
        ci) title="the CI tier" parts=("${quick[@]}" "${standard[@]}") scope=rest ;;
        rest) title="the rest of the CI tier" parts=("${standard[@]}") ;;
        full) title="the full tier" parts=("${full[@]}") ;;
    esac
    [ "$tier" != quick ] || not_run="the rest of the CI tier, including the lints (scripts/test.sh --rest)"
fi

install_build_tools
if [ "$tier" = full ] || contains lint "${parts[@]}"; then install_linters; fi
install_servers
export LOCKKIT_SKIP_KUBERNETES=
install_kubernetes || LOCKKIT_SKIP_KUBERNETES=1
if [ -n "$LOCKKIT_SKIP_KUBERNETES" ] && contains kubernetes "${parts[@]}"; then
    fail "kube-apiserver could not be installed (see docs/internals/testing.md)"
fi
if contains interop "${parts[@]}"; then install_foreign_clients; fi
if contains deployments "${parts[@]}"; then install_deployments; fi

mkdir -p "$logs"
failed=() written=()
for part in "${parts[@]}"; do
    say "$part (log: $logs/$part.log)"
    start=$SECONDS result=ok
    if ! run_part "$part" || ! ran_its_tests "$part"; then
        failed+=("$part") result=FAILED
        show_log "$logs/$part.log"
    fi
    written+=("$logs/$part.log")
    echo "$part: $result in $((SECONDS - start)) s"
done

say "summary of $title, after $SECONDS s"
failed_parts=${#failed[@]}
deferred=()
for part in "${full[@]}"; do
    if [ "$tier" != full ] || ! contains "$part" "${parts[@]}"; then deferred+=("$part"); fi
done
[ -z "$not_run" ] || echo "Not run: $not_run"
if [ -n "$LOCKKIT_SKIP_KUBERNETES" ]; then
    echo "Kubernetes: not run, because kube-apiserver could not be installed (see docs/internals/testing.md)"
    if $strict; then failed+=(kubernetes); fi
fi
awk -f scripts/test/summary.awk -v deferred="${deferred[*]}" -v list="$logs/not-run.txt" \
    -v stores_file=scripts/test/stores.tsv -v failed_parts="$failed_parts" \
    "${written[@]}" || failed+=(summary)
[ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
