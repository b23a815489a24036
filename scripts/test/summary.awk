# Summarizes libtest logs. Fails if a test failed or was skipped without a valid reason.
#
# Valid reasons are "not applicable: ..." and "full tier: PART". A test with the second must have
# run in one of the logs unless PART is in `deferred`.
#
# Variables: `deferred` (space-separated parts), `list` (file that receives every test not run).

function reject(name, reason) {
    print "UNEXPECTED SKIP " name ": " reason
    unexpected++
}

function skip(name, reason) {
    if (reason ~ /^(not applicable|full tier): /) skipped[name] = reason
    else reject(name, reason)
}

/^test .* \.\.\. / {
    at = index($0, " ... ")
    name = substr($0, 6, at - 6)
    sub(/ +$/, "", name)
    result = substr($0, at + 5)
    # libtest prints "ignored, REASON" and libtest-mimic "ignored (REASON)".
    if (sub(/^ignored \(/, "", result)) {
        sub(/\)$/, "", result)
        skip(name, result)
    } else if (sub(/^ignored(, )?/, "", result)) {
        skip(name, result)
    } else {
        ran[name] = 1
        if (result ~ /^FAILED/) print "FAILED " name
    }
}

/^test result: / { passed += $4; failed += $6 }

/^repeated / { print; repeated++ }

END {
    printf "" > list
    for (name in skipped) {
        if (name in ran) continue
        reason = skipped[name]
        print name ": " reason > list
        not_run++
        if (reason ~ /^not applicable: /) {
            groups["not applicable (missing capability, or a helper process)"]++
        } else if (index(" " deferred " ", " " substr(reason, 12) " ")) {
            groups[reason]++
        } else {
            reject(name, reason)
        }
    }
    for (reason in groups) printf "Not run: %d tests, %s\n", groups[reason], reason
    if (not_run) print "Their names are in " list
    printf "Repeated after a stall or a timing failure: %d\n", repeated
    printf "%d passed, %d failed, %d skipped\n", passed, failed, not_run
    exit (failed + unexpected > 0)
}
