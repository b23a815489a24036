#!/usr/bin/env bash
# Runs one part of the tests: `part.sh SCOPE PART`. Called by scripts/test.sh. SCOPE is one of:
#   standard  what the CI tier covers of the part
#   rest      the same, without what the quick tier covers
#   full      everything
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/lib.sh
. scripts/test/setup.sh
. scripts/test/current-servers.sh

scope=$1
target=${CARGO_TARGET_DIR:-target}
# All parts select the same packages, so that they share one build. `tests/features` adds the features
# of lockkit, and those of the examples enable their tests on servers.
workspace=(--locked --workspace --features "double-submit/etcd,double-submit/postgres,double-submit/redis,oversell/k8s")
export LOCKKIT_RUSTC_WRAPPER=${RUSTC_WRAPPER:-} RUSTC_WRAPPER=$PWD/scripts/test/rustc-wrapper.sh
# A deprecation in a newer dependency is shown, but does not fail the scheduled run.
lints=(-D warnings --force-warn deprecated)
# etcd and kube-apiserver then spend less CPU time on garbage collection and on waking threads. The
# full tier compiles Go programs and measures latency, so it leaves them every CPU.
export GOGC=400
[ "$scope" = full ] || export GOMAXPROCS=1
# Without it, the traffic simulation runs a sample of its scenarios.
[ "$scope" != full ] || export LOCKKIT_TRAFFIC_ROUNDS=${LOCKKIT_TRAFFIC_ROUNDS:-1}
missing=${LOCKKIT_MISSING_PACKAGES:-}
# The command through which `run_tests` starts each test executable.
runner=()
# Selects a portion of the shared suite. Only the parts set it.
unset LOCKKIT_SUITE
# Scripts that predate the shell and Python lints.
unlinted=(
    benches/peers/src/driver.py
    examples/ci/compare.sh
    lockkit-redis/tests/integration/interop/peer.py
    lockkit-zk/tests/integration/interop/kazoo.py
    scripts/{check-alerts,lib}.sh
    scripts/planted-bugs.py
)

# The shared suite starts its servers before any case, so what cannot start is skipped by name.
run_tests() {
    local name command=("${runner[@]}")
    if [ -n "$missing" ]; then
        command=("$PWD/scripts/test/skip-missing.py" "${command[@]}")
        contains -- "$@" || set -- "$@" --
        for name in $(skipped_names "$missing"); do set -- "$@" "--skip=$name"; done
    fi
    if ((${#command[@]} > 0)); then
        set -- --config "target.'cfg(all())'.runner=[$(printf "'%s'," "${command[@]}")]" "$@"
    fi
    cargo test "${workspace[@]}" --no-fail-fast "$@"
}

run_suite() {
    [ "$scope" != full ] || set -- --include-ignored "$@"
    run_tests --test backends -- "$@"
}

linted_files() { git ls-files --cached --others --exclude-standard -- "$@" "${unlinted[@]/#/:!}"; }

lint_python() {
    [ -n "$(linted_files '*.py')" ] || return 0
    install_venv
    python3 -m venv "$target/python-linters"
    local bin=$target/python-linters/bin
    "$bin/pip" install --quiet ruff mypy
    linted_files '*.py' | xargs "$bin/ruff" check --no-cache
    linted_files '*.py' ':!*tests/*' | xargs --no-run-if-empty "$bin/mypy" --strict --cache-dir "$target/mypy"
}

# Reuses the metadata that clippy has built. `--examples` enables the same features of dependencies,
# and the variables are those that `cargo clippy` sets. If they differ, cargo only builds more.
lint_docs() {
    RUSTC_WORKSPACE_WRAPPER=$(rustc --print sysroot)/bin/clippy-driver \
    CLIPPY_ARGS=$(printf '%s__CLIPPY_HACKERY__' "${lints[@]}") RUSTDOCFLAGS="-D warnings" \
        cargo doc "${workspace[@]}" --no-deps --examples "$@"
}

part_lint() {
    cargo fmt --all --check
    linted_files '*.sh' | xargs shellcheck --external-sources
    lint_python
    python3 scripts/planted-bugs.py --check
    # These programs have `test = false`, which saves an executable each.
    if git grep --untracked -E '#\[(tokio::)?test' -- '*src/bin/*' 'examples/*/src/*' \
        ':!examples/lockfile' ':!*/lib.rs'; then
        fail "these tests never run; move them to the crate's tests/ folder"
    fi
    if git grep --untracked -E 'doc\(hidden\)' -- '*.rs'; then
        fail "these items are hidden; make them private, or document them"
    fi
    python3 -m unittest discover --start-directory scripts/tests
    part_lint_rust
}

part_lint_rust() {
    cargo clippy "${workspace[@]}" --all-targets -- "${lints[@]}"
    # One command would write the docs of a binary and a library of the same name to one file.
    [ "$scope" != full ] || lint_docs --bins
    lint_docs --lib
}

# Cargo also builds the command-line tool for this target.
build_suite() { run_tests --test backends --no-run; }

part_quick_suite() { LOCKKIT_SUITE=quick run_tests --test backends -- --skip ::torture; }

part_quick_cli() {
    build_suite
    scripts/test/cli.sh "$target/debug/lockkit"
}

part_doctests() { cargo test "${workspace[@]}" --no-fail-fast --doc; }

part_docs() {
    run_tests --tests --no-run
    scripts/test/docs.py "$target/debug/lockkit"
    if contains redis-server "$missing"; then
        echo "test samples ... ignored, not installed: redis-server"
    else
        scripts/test/samples.py "$target/debug"
    fi
}

# Every test target except the shared suite.
test_targets() {
    local names name targets=(--lib)
    names=$(cargo metadata --locked --no-deps --format-version 1 |
        grep -oP '"kind":\["test"\][^{}]*?"name":"\K[^"]+' | sort -u | grep -vx backends) || return
    for name in $names; do targets+=(--test "$name"); done
    run_tests "${targets[@]}"
}

# test_worker NUMBER. `grep` writes whole lines, so that the results of the workers do not mix.
test_worker() {
    local runner=("$PWD/scripts/test/run-once.sh" "$workers" "$1")
    RUST_TEST_THREADS=4 test_targets 2>&1 | grep --text --line-buffered ''
}

# Fills cargo's cache for the part `lint`, with the CPU time that the tests leave idle. That part repeats
# the commands and reports their results. `timeout 0` forwards a signal to the compilers.
lint_ahead() {
    # Until then, a worker needs cargo's lock on the target directory.
    until [[ -e $workers/worker-1 && -e $workers/worker-2 ]]; do sleep 0.2; done
    RUSTC_WRAPPER=$LOCKKIT_RUSTC_WRAPPER exec timeout 0 nice -n 19 scripts/test/part.sh "$scope" lint-rust
}

# Cargo runs one test executable at a time, which often leaves a CPU idle, so two workers share them,
# each with half of the test threads.
part_tests() {
    local status=0 first
    workers=$(mktemp -d)
    trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$workers"' EXIT
    if [ "$scope" = rest ]; then
        lint_ahead &>/dev/null &
    else
        part_doctests || status=$?
    fi

    test_worker 1 &
    first=$!
    test_worker 2 || status=$?
    wait "$first" || status=$?
    return "$status"
}

part_conformance() {
    [ "$scope" != rest ] || export LOCKKIT_SUITE=rest
    run_suite --skip ::torture
}

# libtest cannot select tests by the reason for which they are ignored.
part_slow() {
    local names
    mapfile -t names < <(git grep --untracked -h -A1 -F '"full tier: slow"' -- '*.rs' | grep -oP 'fn \K\w+')
    run_tests --test integration --test cli -- --ignored "${names[@]}"
}

part_chaos() { run_suite ::torture; }

# test_store STORE: the store's crate, the other tests that use it, its cases and its chaos test.
test_store() {
    local status=0 runner=("$PWD/scripts/test/store-runner.sh" "$1")
    test_targets || status=$?
    runner=()
    # A doctest is named after its file, which may be a page of the manual, so all of them run.
    part_doctests || status=$?
    LOCKKIT_SUITE=$1 run_tests --test backends || status=$?
    return "$status"
}

# The CI tier's tests again, with their latency bounds enforced.
part_timing() {
    local status=0
    export LOCKKIT_TIMING=1 RUST_TEST_THREADS=4
    test_targets || status=$?
    part_doctests || status=$?
    run_tests --test backends -- --skip ::torture
    return "$status"
}

check_recipe_examples() {
    local examples=$target/debug/examples store=$target/tmp/recipe-examples
    rm -rf "$store" && mkdir -p "$store"
    local url=sqlite:$store/locks.db
    "$examples/lock" "$url" | grep '^released'
    "$examples/job" "$url" | grep '^sent'
    "$examples/job" "$url" | grep '^already sent'
    timeout --foreground --preserve-status --signal INT 2 "$examples/schedule" "$url" | grep 'next due in'
    "$examples/cache_fill" "$url" | grep 'queries: 1$'
    timeout --foreground --preserve-status 2 "$examples/leader" "$url" | grep '^leading'
    "$target/debug/lockkit" run --url "$url" --no-wait scheduler:lock:leader -- true
}

check_failover_example() {
    local out=$target/tmp/failover-report
    OUT=$out LOCKKIT=$target/debug/lockkit examples/failover/run.sh --workload handover --duration 100ms
    scripts/test/failover.py "$out"
}

# The verifier needs the service's program, so it checks a copy that names the one just built.
check_systemd_units() {
    install_missing systemd-analyze systemd
    local units=$target/tmp/systemd-units
    mkdir -p "$units"
    cp examples/deploy/*.{service,timer} "$units"
    sed -i "s|/usr/local/bin|$(realpath "$target/debug")|" "$units"/*.service
    # Without this option, an unknown setting is only a warning.
    systemd-analyze verify --recursive-errors=no "$units"/*
}

part_examples() {
    cargo build --quiet "${workspace[@]}" --bins --examples
    for program in examples/released_before_commit examples/late_writer pitfalls; do
        "$target/debug/$program"
    done
    check_recipe_examples
    check_failover_example
    check_systemd_units
    scripts/check-alerts.sh
    cargo run --quiet --locked -p oversell -- --json
}

part_guides() {
    local status=0
    scripts/test/manifests.py || status=$?
    build_suite
    scripts/test/guides.py "${workspace[@]}" --test backends || status=$?
    return "$status"
}

part_features() { scripts/test/features.sh "${lints[@]}"; }

part_interop() { run_tests --test integration -- --ignored interop::; }

# Sets `downloads` to the directory for fetched servers. It is temporary unless LOCKKIT_DOWNLOADS is set.
choose_downloads() {
    downloads=${LOCKKIT_DOWNLOADS:-}
    [ -z "$downloads" ] || return 0
    downloads=$(mktemp -d)
    trap 'rm -rf "$downloads"' EXIT
    # A server may run as another user.
    chmod a+rx "$downloads"
}

# The CI tier's cases, which include the safety cases on every configuration.
part_current_servers() {
    choose_downloads
    fetch_current_servers "$downloads"
    local store status=0 suite=(run_tests --test backends -- --skip ::torture)
    export LOCKKIT_SERVER_PATH=$downloads/redis/bin:$downloads/postgres/bin:$downloads/etcd
    for store in redis redlock etcd postgres; do "${suite[@]}" "$store" || status=$?; done
    run_tests --test integration -- --ignored current_servers:: twemproxy:: || status=$?
    LOCKKIT_SERVER_PATH=$downloads/valkey/bin
    for store in redis redlock; do "${suite[@]}" "$store" || status=$?; done
    run_tests --test integration -- --ignored valkey:: || status=$?
    return "$status"
}

# Debian packages only MariaDB.
part_mysql() {
    if [ -z "${LOCKKIT_MYSQLD:-}" ]; then
        choose_downloads
        conda_install "$downloads/mysql" mysql-server=8.4 mysql-client=8.4
        export LOCKKIT_MYSQLD=$downloads/mysql/bin/mysqld
    fi
    local status=0
    run_suite mariadb || status=$?
    run_tests --test integration -- --ignored innodb_thread_concurrency || status=$?
    run_tests --test integration -- pinned::snapshots::mysql pinned::transactions:: \
        exclusive_batches:: barriers:: checked_writes:: triggers:: || status=$?
    return "$status"
}

part_deployments() {
    local status=0
    run_tests --test integration -- --ignored pgpool:: galera || status=$?
    LOCKKIT_GALERA=1 LOCKKIT_SUITE=mariadb run_suite batch || status=$?
    return "$status"
}

part_disk() {
    install_missing strace strace
    run_tests --test integration -- --ignored full_disk:: sqlite_syscalls::
    local namespace=(--mount)
    [ "$(id -u)" = 0 ] || namespace+=(--user --map-root-user)
    unshare "${namespace[@]}" cargo test "${workspace[@]}" --test integration -- --ignored files::a_mount
}

part_portable_clock() {
    RUSTFLAGS="--cfg lockkit_portable_clock" cargo test --locked -p lockkit-core --target-dir "$target/portable-clock"
}

# test_workspace DIRECTORY: lints and tests an example that has its own workspace.
test_workspace() {
    local manifest=(--manifest-path "$1/Cargo.toml")
    cargo fmt "${manifest[@]}" --check
    manifest+=(--all-features)
    cargo clippy --quiet --locked "${manifest[@]}" --all-targets -- "${lints[@]}"
    cargo test --locked "${manifest[@]}"
}

part_external_backend() { test_workspace examples/lockfile; }

part_other_drivers() { test_workspace examples/other-drivers; }

part_previous_release() { scripts/test/previous_release.py "${workspace[@]}"; }

part_planted_bugs() { python3 scripts/planted-bugs.py; }

case $2 in
    compatibility | targets | install | lowest-versions) "scripts/release/$2.sh" ;;
    *) if grep --quiet -xF "$2" <<<"$(store_names)"; then test_store "$2"; else "part_${2//-/_}"; fi ;;
esac
