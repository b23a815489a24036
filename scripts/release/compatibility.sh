#!/usr/bin/env bash
# Runs each release and the current version against the same stores.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh
. scripts/test/output.sh

client_sources=$PWD/tests/cli/services/compatibility

# is_up_to_date DIRECTORY CLIENT...: whether DIRECTORY was built with the current source of each CLIENT.
is_up_to_date() {
    local out=$1 client
    [ -d "$out" ] || return 1
    for client in "${@:2}"; do
        cmp -s "$client_sources/$client.rs" "$out/$client.rs" || return 1
    done
}

# build_release REVISION FORMAT_VERSION DIRECTORY: puts the programs of a release in DIRECTORY,
# unless they are up to date.
build_release() (
    revision=$1 format=$2 out=$3 clients=()
    ((format < 2)) || clients+=(ticket_client)
    ((format < 5)) || clients+=(fencing_client)
    if is_up_to_date "$out" "${clients[@]}"; then
        return 0
    fi
    say "building $revision"
    export_release "$revision" "$SCRATCH/$revision"
    cd "$SCRATCH/$revision"
    rm -rf "$out" "$out.partial"
    mkdir -p "$out.partial"
    for client in "${clients[@]}"; do
        # As an example, it would need the dev-dependencies and a second build of the library.
        cp "$client_sources/$client.rs" src/bin
        cp "$client_sources/$client.rs" "$out.partial"
    done
    clean_workspace_crates
    unoptimized cargo build --locked --release --package lockkit --bins --all-features
    programs=(lockkit "${clients[@]}")
    mv "${programs[@]/#/$BUILD_DIR/release/}" "$out.partial"
    mv "$out.partial" "$out"
)

# check_release REVISION FORMAT_VERSION
check_release() {
    export LOCKKIT_RELEASED_DIR=$CHECKS_DIR/programs/$1 LOCKKIT_RELEASED_FORMAT=$2
    build_release "$1" "$2" "$LOCKKIT_RELEASED_DIR"
    say "testing compatibility with $1"
    cargo test --locked --workspace --test cli -- --ignored compatibility:: "${skipped[@]}" |
        tee "$SCRATCH/results"
    # scripts/test.sh counts the tests of all releases together, so it would miss a shortfall.
    local tagged ran
    tagged=$(git grep --untracked -F '"full tier: compatibility"' -- '*.rs' | wc -l)
    tagged=$((tagged - ${#skipped[@]}))
    ran=$(count_passed "$SCRATCH/results")
    ((ran > 0 && ran >= tagged)) || fail "only $ran of the $tagged tests ran against $1"
}

install_build_tools
mapfile -t stores < <(store_names)
skipped=()
if [ -n "${LOCKKIT_SKIP_KUBERNETES:-}" ]; then
    # scripts/test.sh reports this.
    skipped=(--skip=kubernetes)
    mapfile -t stores < <(store_names | grep -vx kubernetes)
fi
install_stores "${stores[@]}"
missing=$(missing_packages "${stores[@]}")
[ -z "$missing" ] || fail "could not install $missing"
for_each_release check_release
