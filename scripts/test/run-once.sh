#!/usr/bin/env bash
# A cargo runner that divides the test executables between identical cargo commands. The first command
# to reach an executable runs it: `run-once.sh DIRECTORY WORKER EXECUTABLE ARGUMENT...`.
set -euo pipefail

touch "$1/worker-$2"
taken=$1/${3##*/}
if mkdir "$taken" 2>/dev/null; then exec "${@:3}"; fi
# Any other failure of mkdir must not skip the tests.
[ -d "$taken" ]
