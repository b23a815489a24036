#!/usr/bin/env bash
# Compares stores, on every machine and in CI: copy this file.
#
#   compare.sh --faults redis=redis://localhost postgres=postgres://user:password@localhost/db
#
# Flags are those of `lockkit compare`. Without URLs or `--lock` it compares SQLite with what is installed here of
# Redis, etcd, ZooKeeper, PostgreSQL and MariaDB, which it starts for itself on loopback ports and ends again.
#
# OUT       the folder for report.json, report.md and report.html (default: lock-report)
# BASELINE  the report.json of an earlier run; if it is there, the run fails when locks have become
#           slower than MAX_REGRESSION (default: 50%) allows, or when one of its stores is missing
# LOCKKIT   the program (default: `lockkit`)
set -euo pipefail

out=${OUT:-lock-report} lockkit=${LOCKKIT:-lockkit}
command -v "$lockkit" >/dev/null || { echo "compare.sh: \`$lockkit\` is not there; set LOCKKIT" >&2; exit 64; }
mkdir -p "$out"
scratch=$(mktemp -d)
servers=()
clean_up() {
    # Only what was started here. (Before bash 4.4 an empty list counts as one that is not there.)
    for server in ${servers[@]+"${servers[@]}"}; do
        kill "$server" 2>/dev/null && wait "$server" 2>/dev/null || true
    done
    rm -rf "$scratch"
}
trap clean_up EXIT

port=$((20000 + RANDOM % 10000))
# start NAME COMMAND...: in the background, with a folder of its own, until this script ends.
start() {
    local name=$1
    shift
    (cd "$scratch/$name" && exec "$@") >"$scratch/$name.log" 2>&1 &
    servers+=($!)
}

start_redis() {
    start redis redis-server --bind 127.0.0.1 --port "$port" --save ""
    urls+=("redis=redis://127.0.0.1:$port")
}

start_etcd() {
    local client=http://127.0.0.1:$port peer=http://127.0.0.1:$((port + 1))
    start etcd etcd --data-dir data --listen-client-urls "$client" --advertise-client-urls "$client" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer"
    urls+=("etcd=etcd://127.0.0.1:$port")
}

start_zookeeper() {
    printf '%s\n' dataDir=data "clientPort=$port" clientPortAddress=127.0.0.1 tickTime=500 \
        admin.enableServer=false >"$scratch/zookeeper/zoo.cfg"
    start zookeeper java -cp "$zookeeper" org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg
    urls+=("zookeeper=zk://127.0.0.1:$port")
}

start_postgres() {
    # It refuses to be root.
    local as=()
    if [ "$(id -u)" = 0 ]; then
        as=(setpriv --reuid=postgres --regid=postgres --clear-groups)
        chmod 711 "$scratch" && chown postgres "$scratch/postgres"
    fi
    (cd "$scratch/postgres" && ${as[@]+"${as[@]}"} "$postgres/initdb" --username locks --auth trust data) \
        >"$scratch/initdb.log"
    start postgres ${as[@]+"${as[@]}"} "$postgres/postgres" -D data -p "$port" -h 127.0.0.1 -k "$scratch/postgres"
    urls+=("postgres=postgres://locks@127.0.0.1:$port/postgres")
}

start_mariadb() {
    local flags=(--no-defaults "--datadir=$scratch/mariadb/data" "--user=$(id -un)")
    mariadb-install-db "${flags[@]}" --auth-root-authentication-method=normal >"$scratch/install-db.log"
    start mariadb mariadbd "${flags[@]}" --bind-address=127.0.0.1 --port="$port" --socket="$scratch/mariadb/socket"
    urls+=("mariadb=mysql://root@127.0.0.1:$port/test")
}

urls=("$@")
if [[ "$*" != *:* && " $*" != *" --lock"[\ =]* ]]; then
    urls+=("sqlite=sqlite:$scratch/locks.db")
    # Where Debian and Ubuntu have what no `PATH` leads to.
    postgres=$(dirname "$(command -v postgres || ls /usr/lib/postgresql/*/bin/postgres 2>/dev/null | tail -n 1)")
    zookeeper=$(printf '%s:' /usr/share/java/{zookeeper,netty-codec,netty-resolver,netty-transport-native-unix-common,slf4j-simple}.jar)
    for server in redis:redis-server etcd:etcd zookeeper:/usr/share/java/zookeeper.jar \
        "postgres:$postgres/postgres" mariadb:mariadbd; do
        name=${server%%:*} program=${server#*:}
        [[ $program == /* && -e $program ]] || command -v "$program" >/dev/null || continue
        mkdir "$scratch/$name"
        "start_$name"
        port=$((port + 2))
    done
fi

flags=(--json "$out/report.json" --markdown "$out/report.md" --html "$out/report.html")
if [ -n "${BASELINE:-}" ] && [ -e "$BASELINE" ]; then
    flags+=(--baseline "$BASELINE" --max-regression "${MAX_REGRESSION:-50%}")
fi
code=0
"$lockkit" compare --strict "${flags[@]}" "${urls[@]}" || code=$?
# Shown on the page of the run.
if [ -n "${GITHUB_STEP_SUMMARY:-}" ] && [ -e "$out/report.md" ]; then
    cat "$out/report.md" >>"$GITHUB_STEP_SUMMARY"
fi
exit "$code"
