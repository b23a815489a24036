#!/usr/bin/env bash
# Checks the crates as packages: licenses, advisories and a publish dry run.
# See scripts/release/README.md.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/release/lib.sh

install_build_tools
install_tool cargo-deny 0.19.0

say "licenses, sources and versions of the dependencies"
cargo-deny --locked --all-features check licenses bans sources

say "the packages, each built from what it would contain"
# A new target directory: cargo would reuse an earlier build of the same package version.
# lockkit-k8s leaves the version of k8s-openapi to the application, so this build must select one.
K8S_OPENAPI_ENABLED_VERSION=1.37 CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=false \
    cargo publish --locked --workspace --dry-run --allow-dirty --quiet --target-dir "$SCRATCH/target"

# Last, because it fails if the advisory database is unreachable.
say "security advisories"
cargo-deny --locked --all-features check advisories

say "a release could go out"
