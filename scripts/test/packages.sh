# shellcheck shell=bash
# Finds and installs the servers and tools in packages.tsv. Source it after scripts/lib.sh.
# Tests start their own servers on free loopback ports, and never use a package's system service.

KUBERNETES_VERSION=1.34.3
KUBERNETES_PREFIX=${LOCKKIT_DOWNLOADS:-${XDG_CACHE_HOME:-$HOME/.cache}/lockkit}/kubernetes-$KUBERNETES_VERSION
export PATH=$PATH:$KUBERNETES_PREFIX/bin

store_names() { grep -v '^#' scripts/test/stores.tsv | cut -f 1; }

package_rows() { grep -v '^#' scripts/test/packages.tsv; }

# skipped_names PACKAGES: prints the name filters of the tests that cannot run without PACKAGES.
skipped_names() {
    local package names
    package_rows | while IFS=$'\t' read -r package _ _ names; do
        if contains "$package" "$1"; then echo "$names"; fi
    done | xargs
}

# is_installed PROGRAM_OR_FILE: searches the same directories as `Program::find` in conformance-tests.
is_installed() {
    local directories
    printf -v directories '%s:' ${LOCKKIT_SERVER_PATH:+"$LOCKKIT_SERVER_PATH"} /usr/lib/postgresql/*/bin
    case $1 in
        */zookeeper.jar) [[ -e $1 || -n ${LOCKKIT_ZOOKEEPER_CLASSPATH:-} ]] ;;
        *) PATH=$directories$PATH:/usr/sbin:/usr/local/sbin:/sbin type -P "$1" >/dev/null ;;
    esac
}

# missing_packages STORE...: prints, on one line, what the stores need and the machine lacks.
missing_packages() {
    (($# > 0)) || return 0
    local package file users store
    package_rows | while IFS=$'\t' read -r package file users _; do
        for store in all "$@"; do
            contains "$store" "$users" || continue
            is_installed "$file" || echo "$package"
            break
        done
    done | xargs
}

# Debian does not package kube-apiserver.
install_kubernetes() {
    command -v micromamba >/dev/null || { echo "installing kube-apiserver needs micromamba" >&2 && return 1; }
    say "\`kube-apiserver\` is missing: micromamba create kubernetes-server=$KUBERNETES_VERSION"
    # An interrupted installation must not count as complete. The programs are relocatable.
    rm -rf "$KUBERNETES_PREFIX.partial"
    micromamba create --yes --quiet --prefix "$KUBERNETES_PREFIX.partial" --override-channels \
        --channel conda-forge "kubernetes-server=$KUBERNETES_VERSION" &&
        mv "$KUBERNETES_PREFIX.partial" "$KUBERNETES_PREFIX"
}

# install_stores STORE...: installs as much as it can. `missing_packages` then reports the rest.
install_stores() {
    local package
    for package in $(missing_packages "$@"); do
        if [ "$package" = kubernetes-server ]; then
            install_kubernetes || true
        else
            try_to_install "$package" || true
        fi
    done
}
