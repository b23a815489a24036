#!/usr/bin/env bash
# Builds a copy of the crates with the lowest Rust and the lowest direct dependencies that they allow,
# and runs the safety cases of the shared suite on it.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh

# with_rust_of MANIFEST COMMAND...: runs COMMAND with the `rust-version` of MANIFEST.
with_rust_of() {
    local version prefix
    version=$(grep -oP '^rust-version = "\K[^"]+' "$1")
    prefix=$CHECKS_DIR/rust-$version
    conda_install "$prefix" "rust=$version"
    say "Rust $version: ${*:2}"
    PATH=$prefix/bin:$PATH BUILD_DIR=$CHECKS_DIR/lowest-$version unoptimized "${@:2}"
}

install_build_tools
# A constant path and the files' own times let cargo reuse an earlier build.
copy=$CHECKS_DIR/lowest
rm -rf "$copy" && mkdir "$copy"
git ls-files -z --cached --others --exclude-standard | tar -c --null -T - | tar -x -C "$copy"
cd "$copy"
# The examples may require more than the libraries do.
sed -i -E '/^(default-)?members = /s|"examples/[^"]+", ||g' Cargo.toml
export CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS=fallback
RUSTC_BOOTSTRAP=1 cargo generate-lockfile -Z direct-minimal-versions

export LOCKKIT_SUITE=safety
status=0
suite=(--release --no-fail-fast --test backends)
with_rust_of lockkit-k8s/Cargo.toml cargo check --release --features k8s,lockkit-k8s/latest -p lockkit
with_rust_of lockkit-sql/Cargo.toml cargo test -p lockkit --features cli,k8s,mysql,postgres,metrics \
    "${suite[@]}" -- --skip ::torture || status=$?

# No remaining test uses sqlx, which needs a newer compiler.
cargo remove --quiet --dev --package lockkit sqlx
features=ap,cp,blocking,config,metrics-0-24,schedule,testing,tower,tracing
with_rust_of Cargo.toml cargo test -p lockkit --features "$features" \
    "${suite[@]}" --test metrics_0_24 -- --skip ::torture || status=$?
exit "$status"
