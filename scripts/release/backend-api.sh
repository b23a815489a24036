#!/usr/bin/env bash
# Checks the interface for third-party backends: the example uses only documented items, and the
# example of each release still passes.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh

example=examples/lockfile
# The copies have fixed paths and share the example's build, so that cargo reuses its artifacts.
copies=$CHECKS_DIR/backends
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/$example/target}

# Compiles the example against a copy of lockkit-core whose hidden items are private or deprecated.
check_hidden_items() {
    local copy=$copies/current
    say "checking that the example uses no hidden item"
    mkdir -p "$copy"
    git ls-files -z --cached --others --exclude-standard |
        tar -c --null --ignore-failed-read -T - | tar -x -C "$copy"
    # `deprecated` has no effect on a re-export.
    find "$copy/lockkit-core/src" -name '*.rs' -exec sed -i -z -E \
        -e 's/#\[doc\(hidden\)\]\s*pub (use|mod) /pub(crate) \1 /g' \
        -e 's/#\[doc\(hidden\)\]/#[deprecated = "hidden"]/g' {} +
    sed -i '1i #![allow(warnings)]' "$copy/lockkit-core/src/lib.rs"
    sed -i '1i #![forbid(deprecated)]' "$copy/$example/src/lib.rs"

    local check=(cargo check --quiet --locked --lib --manifest-path "$copy/$example/Cargo.toml")
    "${check[@]}" || fail "the example does not compile without the hidden items of lockkit-core"

    echo 'pub fn control(d: Deadline) { let _ = d.rank(); }' >>"$copy/$example/src/lib.rs"
    if "${check[@]}" 2>"$SCRATCH/control" || ! grep --quiet deprecated "$SCRATCH/control"; then
        fail "the check did not detect a hidden method"
    fi
}

# test_released_example REVISION: runs the tests of that release's example with the current crates.
test_released_example() {
    local copy=$copies/$1
    say "testing the example backend of $1"
    mkdir -p "$copy"
    git archive "$1:$example" | tar -x -C "$copy"
    # This test compares the example with the guide of its own release.
    rm "$copy/tests/guide.rs"
    cp "$example/Cargo.lock" "$copy"
    # With equal versions, cargo could mistake the artifacts of one example for those of another.
    sed -i -e "s|path = \"\.\./\.\.|path = \"$PWD|" -e "s|^version = .*|version = \"0.0.0-r$1\"|" \
        "$copy/Cargo.toml"
    if [ "$1" = 0eca644 ]; then
        # This example predates the fairness cases, which need the holder's token in `Attempt::Busy`.
        # With `--skip`, the suite would refuse to update RUNS.md.
        local plan='conformance_tests::Plan { all_cases: \&["lockfile"], store_cases: \&[], chaos: \&["lockfile"] }'
        local filter='\&|_, case| !case.name().starts_with("fairness::")'
        sed -i -E "s/::main\((.*)\)/::main_with_filter(\1, $plan, $filter)/" "$copy/tests/suite.rs"
    fi
    # The release's RUNS.md lacks the cases that were added later.
    LOCKKIT_UPDATE_RUNS=1 cargo test --manifest-path "$copy/Cargo.toml" --all-features
}

rm -rf "$copies"
check_hidden_items

# Of the releases whose backends have the same source, only the newest is tested.
declare -A revision_by_source
for revision in "${RELEASES[@]%:*}"; do
    tree=$(git rev-parse --quiet --verify "$revision:$example/src") ||
        fail "commit $revision is missing; run \`git fetch --unshallow\`"
    revision_by_source[$tree]=$revision
done
for revision in "${revision_by_source[@]}"; do test_released_example "$revision"; done
