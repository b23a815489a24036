#!/usr/bin/env bash
# Fails if a published crate breaks the public API of a release.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh

# describe_api DIRECTORY: writes the API of the workspace in the current directory to DIRECTORY.
# cargo-semver-checks can generate rustdoc JSON itself, but then it ignores Cargo.lock and builds
# the dependencies again for each crate.
describe_api() {
    local out=$1 crate packages=()
    mkdir "$out"
    cargo metadata --locked --no-deps --format-version 1 |
        jq '.packages[] | select(.publish != [])' >"$out/packages"
    jq -r .name "$out/packages" >"$out/crates"
    while read -r crate; do packages+=(--package "$crate"); done <"$out/crates"

    clean_workspace_crates
    rm -rf "$BUILD_DIR/doc"
    RUSTDOC=$scripts/rustdoc-json.sh \
        unoptimized cargo doc --locked --release --lib --no-deps --all-features "${packages[@]}"
    cp "$BUILD_DIR"/doc/*.json "$out"

    {
        jq -r '"crate \(.name)", "feature \(.name)/\(.features | keys[])",
            "default feature \(.name)/\(.features.default[]?)"' "$out/packages"
        jq -r -f "$scripts/reexports.jq" "$out"/*.json
    } | LC_ALL=C sort -u >"$out/names"
}

# check_release REVISION: compares the current API with that of a release, and adds to `broken`.
check_release() {
    local revision=$1 released=$CHECKS_DIR/api/$1-$cache_key crate
    if [ ! -d "$released" ]; then
        say "documenting the API of $revision"
        export_release "$revision" "$SCRATCH/$revision"
        mkdir -p "$CHECKS_DIR/api"
        rm -rf "$CHECKS_DIR/api/$revision"-*
        (
            cd "$SCRATCH/$revision"
            describe_api "$released.partial"
        )
        mv "$released.partial" "$released"
    fi

    say "checking crates, features and re-exports against $revision"
    LC_ALL=C comm -23 "$released/names" "$SCRATCH/current/names" >"$SCRATCH/removed"
    if [ -s "$SCRATCH/removed" ]; then
        sed 's/^/removed: /' "$SCRATCH/removed" >&2
        broken+=("removed names ($revision)")
    fi

    while read -r crate; do
        say "checking $crate against $revision"
        local current=$SCRATCH/current/${crate//-/_}.json
        jq --slurpfile current "$current" -f "$scripts/omit-moved.jq" \
            "$released/${crate//-/_}.json" >"$SCRATCH/baseline.json"
        # With a fixed release type, a new version number does not excuse a break.
        cargo-semver-checks semver-checks --release-type minor \
            --baseline-rustdoc "$SCRATCH/baseline.json" --current-rustdoc "$current" ||
            broken+=("$crate ($revision)")
    done <"$released/crates"
}

scripts=$PWD/scripts/release
install_build_tools
install_missing jq jq
install_tool cargo-semver-checks 0.51.0
# The description of a release also depends on rustdoc and on these scripts.
cache_key=$(rustdoc --version | cat - "$scripts"/{semver.sh,rustdoc-json.sh,reexports.jq} |
    cksum | cut -d ' ' -f 1)

say "documenting the current API"
describe_api "$SCRATCH/current"

broken=()
for_each_release check_release
[ ${#broken[@]} = 0 ] || fail "API check failed: ${broken[*]}"
say "the API is compatible with every release"
