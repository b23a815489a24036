#!/usr/bin/env bash
# A cargo runner that runs only the tests of one store: `store-runner.sh STORE EXECUTABLE ARGUMENT...`.
# Selecting a package with `-p` instead would change the features, and rebuild the dependencies.
set -euo pipefail

store=$1
shift
# `pattern` matches the source of a test that uses the store.
case $store in
    redis) crate=lockkit-redis pattern='\b(Redis|Sentinels|Cluster)::' ;;
    etcd) crate=lockkit-etcd pattern='\bEtcd(Cluster)?::' ;;
    zookeeper) crate=lockkit-zk pattern='\bZookeeper(Ensemble)?::' ;;
    kubernetes) crate=lockkit-k8s pattern='\bKubernetes::' ;;
    postgres) crate=lockkit-sql pattern='\bPostgres::' ;;
    mariadb) crate=lockkit-sql pattern='\bMariaDb::' ;;
    sqlite) crate=lockkit-sql pattern='"sqlite:|\bSandbox::' ;;
    *) echo "error: unknown store \`$store\`" >&2 && exit 2 ;;
esac

if [ "$CARGO_PKG_NAME" = "$crate" ]; then exec "$@"; fi

# Cargo starts this in the package's folder. `tests/TARGET/a/b.rs` is the module `a::b`.
mapfile -t modules < <(git grep --untracked --files-with-matches -E "$pattern" -- 'tests/*/*.rs' |
    sed -E 's|^tests/[^/]+/||; s|(/mod)?\.rs$|/|; s|/|::|g')
exec "$@" "$store" "${modules[@]}"
