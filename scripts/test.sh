#!/usr/bin/env bash
# Installs what is missing and runs the tests. See docs/internals/testing.md.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
. scripts/test/setup.sh
. scripts/test/output.sh

quick=(quick-suite quick-cli doctests)
standard=(docs tests lint conformance chaos)
full=("${standard[@]}" slow timing examples guides features interop mysql current-servers deployments
    disk portable-clock external-backend other-drivers planted-bugs previous-release compatibility targets
    install lowest-versions)
mapfile -t stores < <(store_names)
logs=${CARGO_TARGET_DIR:-target}/test-logs

usage() {
    cat scripts/test/usage.txt
    printf '\nA store selects its tests of the CI tier, without the lints:\n  %s\n' "${stores[*]}"
}

# stores_of PART...: prints the stores whose servers the parts need.
stores_of() {
    local part
    for part; do
        case $part in
            quick-cli | doctests | lint | portable-clock | targets | install) ;;
            docs | external-backend) echo redis ;;
            other-drivers) printf '%s\n' redis postgres ;;
            guides | previous-release) printf '%s\n' redis etcd postgres ;;
            *) store_names | grep -xF "$part" || store_names ;;
        esac
    done
}

# stop_if_stuck LOG PID: stops the part after `limit` seconds without a build step. A build may therefore
# take any time while it advances, and the tests after it have the whole limit.
stop_if_stuck() {
    tail --quiet --lines=+1 --follow --sleep-interval=0.2 --pid="$2" "$1" "$LOCKKIT_BUILD_STEPS" |
        grep --text --line-buffered -E '^ +(Downloaded|Compiling|Checking|Documenting|Finished) |rustc started$' | {
        local status=0
        while ((status == 0)); do read -r -t "$limit" || status=$?; done
        # A lower status means that the part has exited.
        if ((status > 128)); then
            echo "! the part failed:"$'\n'"! it neither finished nor advanced its build for $limit s" >>"$1"
            kill "$2"
        fi
    }
}

# `timeout 0` gives the part a process group of its own, so interrupts are forwarded to it.
# Background jobs ignore SIGINT and SIGQUIT, and nohup adds SIGHUP. The CLI tests send these
# signals, so their default handling is restored.
run_part() {
    local log=$logs/$1.log
    : >"$log"
    : >"$LOCKKIT_BUILD_STEPS"
    CARGO_TERM_COLOR=never timeout --kill-after=30 0 env --default-signal \
        scripts/test/part.sh "$scope" "$1" </dev/null >>"$log" 2>&1 &
    local pid=$! status=0
    trap 'kill "$pid" 2>/dev/null; exit 130' INT TERM HUP
    stop_if_stuck "$log" "$pid" &
    show_failures "$log" "$pid" &
    show_progress "$log" "$pid" &
    wait "$pid" || status=$?
    wait
    return "$status"
}

# Parts select their tests by name, and libtest does not report what a filter misses.
ran_its_tests() {
    local tagged ran files=('*.rs')
    # Only the tests of Kubernetes can be recognized by their paths.
    [[ -z $missing || $missing == kubernetes-server ]] || return 0
    [ -z "$missing" ] || files+=(':!lockkit-k8s' ':!*kubernetes*')
    tagged=$(git grep --untracked -F "\"full tier: $1\"" -- "${files[@]}" | wc -l)
    ran=$(count_passed "$logs/$1.log")
    ((ran >= tagged)) || { echo "only $ran of the $tagged tests of this part ran" && false; }
}

# Names the selected stores that lack a package.
report_missing() {
    local store name
    while IFS=$'\t' read -r store name _; do
        if contains "$store" "${needed[@]}" && contains "$store" "$skipped"; then echo "$name: not run"; fi
    done <scripts/test/stores.tsv
    echo "Not run: the tests that need these packages, which could not be installed: $missing"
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
title=${parts[*]} not_run='' scope=standard limit=2400
case $tier in
    rest) scope=rest ;;
    full) scope=full limit=7200 ;;
esac
limit=${LOCKKIT_PART_LIMIT:-$limit}
[[ $limit =~ ^[1-9][0-9]*$ ]] || fail "LOCKKIT_PART_LIMIT must be a positive number of seconds"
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
mapfile -t needed < <(stores_of "${parts[@]}")
install_stores "${needed[@]}"
missing=$(missing_packages "${needed[@]}")
# One store's tests include some that also use another store, which is not installed for them.
LOCKKIT_MISSING_PACKAGES=$(missing_packages "${stores[@]}")
export LOCKKIT_MISSING_PACKAGES
skipped=$(skipped_names "$LOCKKIT_MISSING_PACKAGES")
for part in "${parts[@]}"; do
    ! contains "$part" "$skipped" || fail "cannot test $part without $(missing_packages "$part")"
    if contains "$part" lint features external-backend other-drivers; then install_rust_linters; fi
done
if contains lint "${parts[@]}"; then install_missing shellcheck shellcheck; fi
if contains interop "${parts[@]}"; then install_foreign_clients; fi
if contains deployments "${parts[@]}"; then install_deployments; fi

mkdir -p "$logs"
LOCKKIT_BUILD_STEPS=$(realpath "$logs")/build-steps.txt
export LOCKKIT_BUILD_STEPS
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
for part in "${failed[@]}"; do scripts/test/failures.py "$logs/$part.log"; done
failed_parts=${#failed[@]}
deferred=()
for part in "${full[@]}"; do
    if [ "$tier" != full ] || ! contains "$part" "${parts[@]}"; then deferred+=("$part"); fi
done
[ -z "$not_run" ] || echo "Not run: $not_run"
if [ -n "$missing" ]; then
    report_missing
    if $strict; then failed+=(--strict); fi
fi
if [[ ${#needed[@]} != 0 && $missing != "$LOCKKIT_MISSING_PACKAGES" ]]; then
    echo "Not run: any test that also uses another store, if that store is not installed"
fi
scripts/test/summary.py --deferred "${deferred[*]}" --failed-parts "$failed_parts" \
    --list "$logs/not-run.txt" "${written[@]}" || failed+=(summary)
[ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
