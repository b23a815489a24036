#!/usr/bin/env bash
# Measures how locks on Redis, etcd and PostgreSQL behave when their servers fail. It starts the
# servers on loopback ports, and `lockkit compare` injects three faults into each store:
#
#   failover     A replica is paused for at least one TTL. The primary then crashes, just after a
#                grant, and the replica resumes. Redis and PostgreSQL promote it; etcd elects a leader.
#   partitioned  The same, but the holder cannot open a connection for one TTL after the crash. A
#                synchronous standby is not paused, because there would be no holder.
#   majority     Every replica, and two of the three Sentinels, are down for two TTLs.
#
# Arguments are passed to `lockkit compare`, for example `--faults`. Requires Linux.
#
# OUT      the directory for report.html, report.md, report.json and timeline.svg (default: failover-report)
# TTL      the locks' TTL in seconds (default: 12)
# LOCKKIT  the program (default: a release build of this repository)
set -euo pipefail

EXAMPLE=$(cd "$(dirname "$0")" && pwd)
export EXAMPLE TTL=${TTL:-12}
out=${OUT:-failover-report}
services=(redis-sentinel etcd postgres-async postgres-sync)

fail() {
    echo "run.sh: $*" >&2
    exit 64
}

# require PROGRAM:PACKAGE...: names all missing programs at once.
require() {
    local entry missing=
    for entry in "$@"; do
        command -v "${entry%:*}" >/dev/null || missing+=$'\n'"  ${entry%:*} (Debian package: ${entry##*:})"
    done
    [ -z "$missing" ] || fail "these programs are missing:$missing"
}

# Prints the first of 40 consecutive ports that no socket uses, below the ephemeral range.
free_ports() {
    local first
    while true; do
        first=$((10000 + RANDOM % 500 * 40))
        grep -qsE "$(printf ':%04X |' $(seq "$first" $((first + 39))))^$" /proc/net/tcp{,6} || break
    done
    echo "$first"
}

# store SERVICE ACTION
store() { LOCKKIT_SERVICE=$1 "$EXAMPLE/${1%-*}.sh" "$2"; }

clean_up() {
    trap '' INT TERM HUP
    # lockkit ends first, so that no fault command restarts a server.
    local job service
    for job in $(jobs -pr); do kill "$job" 2>/dev/null || true; done
    wait
    for service in "${services[@]}"; do
        [ ! -e "$STORES/$service/first-port" ] || store "$service" stop
    done
    rm -rf "$STORES"
}

# Sentinel needs 5 s to notice that a server is down, which must fit in the outage.
[[ $TTL =~ ^[1-9][0-9]*$ && $TTL -ge 4 ]] || fail "TTL must be a whole number of seconds, at least 4"
# Debian installs the PostgreSQL server outside the PATH.
PATH=$PATH:$(printf '%s\n' /usr/lib/postgresql/*/bin | sort --version-sort | tail -n 1)
programs=(redis-server:redis-server redis-cli:redis-tools etcd:etcd-server etcdctl:etcd-client
    {setsid,prlimit}:util-linux {postgres,initdb,pg_basebackup,psql}:postgresql)
[ "$(id -u)" != 0 ] || programs+=(setpriv:util-linux)
[ -n "${LOCKKIT:-}" ] || programs+=(cargo:rustup protoc:protobuf-compiler)
require "${programs[@]}"
if [ -z "${LOCKKIT:-}" ]; then
    LOCKKIT=$(cd "$EXAMPLE/../.." &&
        cargo build --locked --release --bin lockkit --features cli,redis,etcd,postgres &&
        realpath "${CARGO_TARGET_DIR:-target}/release/lockkit")
fi
command -v "$LOCKKIT" >/dev/null || fail "LOCKKIT is \`$LOCKKIT\`, which is not a program"
# The store scripts run in other directories.
LOCKKIT=$(realpath "$(command -v "$LOCKKIT")")
export LOCKKIT
mkdir -p "$out"

STORES=$(mktemp -d)
export STORES
trap clean_up EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
# Under root, PostgreSQL runs as another user.
chmod 711 "$STORES"

port=$(free_ports)
urls=()
for service in "${services[@]}"; do
    echo "Starting $service" >&2
    mkdir -m 711 "$STORES/$service"
    echo "$port" >"$STORES/$service/first-port"
    port=$((port + 10))
    # On PostgreSQL, the URL's TTL is also the grace period.
    url="$(store "$service" start)?ttl=${TTL}s"
    echo "$url" >"$STORES/$service/url"
    urls+=("$service=$url")
done

# lockkit runs each command with `sh -c`, and sets both LOCKKIT_ variables.
# shellcheck disable=SC2016
command='"$EXAMPLE/${LOCKKIT_SERVICE%-*}.sh" "$LOCKKIT_FAULT"'
# In the background, because bash would otherwise delay a trap until lockkit exits.
"$LOCKKIT" compare --fault "failover=$command" --fault "partitioned=$command" --fault "majority=$command" \
    --fault-timeout "$((2 * TTL + 120))s" \
    --html "$out/report.html" --markdown "$out/report.md" --json "$out/report.json" "$@" "${urls[@]}" &
wait $!

# The picture in docs/reference/performance.md.
sed -n '/<figure data-service="redis-sentinel" data-fault="partitioned"/,/<\/figure>/p' "$out/report.html" |
    sed -e '1s/.*<\/figcaption>//' -e '/<\/figure>/{s/<\/figure>.*//;q}' -e '/^$/d' >"$out/timeline.svg"
