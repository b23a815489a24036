#!/usr/bin/env bash
# Runs rustc with settings that shorten the build, and that a Cargo profile cannot express.
case " $* " in
    # A check generates no code, but at a higher level it still prepares functions for inlining.
    *" --emit=dep-info,metadata "*) set -- "$@" -C opt-level=0 ;;
    # The unit tests of these crates include the simulations.
    *" --crate-name lockkit "* | *" --crate-name lockkit_core "*) ;;
    # Other tests mostly wait, and the libraries that they link are optimized.
    *" --test "* | *" --cfg test "*) set -- "$@" -C opt-level=0 ;;
esac
# Cargo prints one line for all the targets of a package, and none with --quiet.
[ -z "${LOCKKIT_BUILD_STEPS:-}" ] || echo "rustc started" >>"$LOCKKIT_BUILD_STEPS"
# With huge pages for its allocator, rustc is about 5 % faster.
export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}
exec ${LOCKKIT_RUSTC_WRAPPER:+"$LOCKKIT_RUSTC_WRAPPER"} "$@"
