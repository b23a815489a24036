#!/usr/bin/env bash
# Fails if a published crate breaks the public API of the released version.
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
    } | sort -u >"$out/names"
}

scripts=$PWD/scripts/release
install_build_tools
install_missing jq jq
export_release "$SCRATCH/source"
install_tool cargo-semver-checks 0.51.0

say "documenting the API of $RELEASED_REVISION"
(
    cd "$SCRATCH/source"
    describe_api "$SCRATCH/released"
)
say "documenting the current API"
describe_api "$SCRATCH/current"

broken=()
say "checking crates, features and re-exports"
comm -23 "$SCRATCH/released/names" "$SCRATCH/current/names" >"$SCRATCH/removed"
if [ -s "$SCRATCH/removed" ]; then
    sed 's/^/removed: /' "$SCRATCH/removed" >&2
    broken+=("(removed names)")
fi

while read -r crate; do
    say "checking $crate"
    # With a fixed release type, a new version number does not excuse a break.
    cargo-semver-checks semver-checks --release-type minor \
        --baseline-rustdoc "$SCRATCH/released/${crate//-/_}.json" \
        --current-rustdoc "$SCRATCH/current/${crate//-/_}.json" || broken+=("$crate")
done <"$SCRATCH/released/crates"

[ ${#broken[@]} = 0 ] || fail "API check against $RELEASED_REVISION failed: ${broken[*]}"
say "the API is compatible with $RELEASED_REVISION"
