#!/usr/bin/env bash
# Builds a copy of the crates with the lowest direct dependencies that they allow, and runs the safety
# cases of the shared suite on it.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh

install_build_tools
# A constant path and the files' own times let cargo reuse an earlier build.
copy=$CHECKS_DIR/lowest
rm -rf "$copy" && mkdir "$copy"
git ls-files -z --cached --others --exclude-standard | tar -c --null -T - | tar -x -C "$copy"
cd "$copy"
# The examples may require more than the libraries do.
sed -i -E '/^(default-)?members = /s|"examples/[^"]+", ||g' Cargo.toml
RUSTC_BOOTSTRAP=1 cargo generate-lockfile -Z direct-minimal-versions

# The other checks build other versions of the dependencies.
BUILD_DIR=$CHECKS_DIR/lowest-build
LOCKKIT_SUITE=safety unoptimized cargo test --release --no-fail-fast --package lockkit --all-features \
    --test backends --test metrics_0_24 -- --skip ::torture
