#!/usr/bin/env bash
# Runs the released CLI and the current one against the same stores.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh

install_build_tools
install_servers

export LOCKKIT_RELEASED_CLI=$CHECKS_DIR/lockkit-$RELEASED_REVISION
if [ ! -x "$LOCKKIT_RELEASED_CLI" ]; then
    say "building the CLI of $RELEASED_REVISION"
    export_release "$SCRATCH/source"
    (
        cd "$SCRATCH/source"
        clean_workspace_crates
        unoptimized cargo build --locked --release --package lockkit --bin lockkit --all-features
    )
    mv "$BUILD_DIR/release/lockkit" "$LOCKKIT_RELEASED_CLI"
fi

say "testing compatibility with $RELEASED_REVISION"
cargo test --locked --workspace --all-features --test cli -- --ignored compatibility:: |
    tee "$SCRATCH/results"
grep -q ' [1-9][0-9]* passed' "$SCRATCH/results" || fail "no compatibility test ran"
