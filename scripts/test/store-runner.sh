#!/usr/bin/env bash
# A cargo runner that runs only the tests of one store: `store-runner.sh STORE EXECUTABLE ARGUMENT...`.
# Selecting a package with `-p` instead would change the features, and rebuild the dependencies.
set -euo pipefail

store=$1
shift
row=$(grep "^$store"$'\t' "$(dirname "$0")/stores.tsv") || { echo "error: unknown store \`$store\`" >&2 && exit 2; }
IFS=$'\t' read -r _ _ crate pattern <<<"$row"

if [ "$CARGO_PKG_NAME" = "$crate" ]; then exec "$@"; fi

# Cargo starts this in the package's folder. `tests/TARGET/a/b.rs` is the module `a::b`.
mapfile -t modules < <(git grep --untracked --files-with-matches -E "$pattern" -- 'tests/*/*.rs' |
    sed -E 's|^tests/[^/]+/||; s|(/mod)?\.rs$|/|; s|/|::|g')
exec "$@" "$store" "${modules[@]}"
