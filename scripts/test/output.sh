# shellcheck shell=bash
# Prints a part's progress and failures from its log.

PROGRESS_INTERVAL=30

# count_passed LOG
count_passed() { grep --text -c '^test .* \.\.\. ok' "$1" || true; }

# show_failures LOG PID: prints failures as they happen, until PID exits.
show_failures() {
    tail --lines=+1 --follow --sleep-interval=0.2 --pid="$2" "$1" |
        grep --text --line-buffered -E '^! |^test .* \.\.\. FAILED' || true
}

# show_progress LOG PID: prints a line at every interval, until PID exits.
show_progress() {
    local start=$SECONDS passed crates
    while ! timeout --foreground "$PROGRESS_INTERVAL" tail --sleep-interval=0.2 --pid="$2" --follow /dev/null; do
        passed=$(count_passed "$1")
        crates=$(grep --text -cE '^ +(Compiling|Checking|Documenting) ' "$1" || true)
        if ((passed > 0)); then
            echo "  $((SECONDS - start)) s: $passed tests passed"
        elif ((crates > 0)); then
            echo "  $((SECONDS - start)) s: compiling crate $crates"
        else
            echo "  $((SECONDS - start)) s: running"
        fi
    done
}

# show_log LOG: prints the log of a failed part, without routine lines.
show_log() {
    sed -E '/^test .* \.\.\. (ok|ignored)|^ +(Download(ed|ing)|Compiling|Checking|Documenting) /d' "$1"
}
