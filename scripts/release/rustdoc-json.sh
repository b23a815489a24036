#!/usr/bin/env bash
# Runs rustdoc with the unstable JSON output that cargo-semver-checks reads. Setting
# RUSTC_BOOTSTRAP for cargo instead would rebuild the dependencies whose build scripts read it.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json \
    --document-private-items --document-hidden-items --cap-lints allow
