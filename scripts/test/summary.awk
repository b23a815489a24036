# Summarizes libtest logs. Fails if a test failed or was skipped without a valid reason.
#
# Valid reasons are "not applicable: ...", "full tier: PART" and "not installed: PACKAGE". A test with
# the second must have run in one of the logs unless PART is in `deferred`.
#
# Variables: `deferred` (space-separated parts), `list` (file that receives every test not run),
# `stores_file` (the list of stores) and `failed_parts` (their number).

BEGIN {
    while ((getline row < stores_file) > 0) {
        if (row ~ /^#/) continue
        split(row, columns, "\t")
        stores[++store_count] = columns[1]
        titles[store_count] = columns[2]
    }
}

function reject(name, reason) {
    print "UNEXPECTED SKIP " name ": " reason
    unexpected++
}

function skip(name, reason) {
    if (reason ~ /^(not applicable|full tier): /) skipped[name] = reason
    else if (reason ~ /^not installed: /) not_installed[name] = reason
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

/^repeated / { print }

# "backend CONFIGURATION: N passed, N failed", then ", version VERSION" if the server reports one.
/^backend [^ ]+: [0-9]+ passed, [0-9]+ failed/ {
    store = $2
    sub(/[-:].*/, "", store)
    sub(/^redlock$/, "redis", store)
    cases[store] += $3
    version = $0
    sub(/^[^,]*,[^,]*(, version )?/, "", version)
    # As in "10.11.19-MariaDB-0+deb12u1".
    if (sub(/-MariaDB.*/, "", version)) version = version " (MariaDB)"
    if (version != "" && !seen[store, version]++) {
        versions[store] = versions[store] (versions[store] ? " and " : " ") version
    }
}

function print_stores(    i, store, line) {
    for (i = 1; i <= store_count; i++) {
        store = stores[i]
        if (cases[store] > 0) line = line (line ? ", " : "") titles[i] versions[store]
    }
    if (line) print "The shared suite passed on " line
}

END {
    printf "" > list
    for (name in not_installed) {
        print name ": " not_installed[name] > list
        counts[not_installed[name]]++
    }
    for (reason in counts) print "Tests not run (" reason "): " counts[reason]
    for (name in skipped) {
        if (name in ran || name in not_installed) continue
        reason = skipped[name]
        print name ": " reason > list
        is_deferred = index(" " deferred " ", " " substr(reason, 12) " ")
        if (reason ~ /^full tier: / && !is_deferred) reject(name, reason)
    }
    # A part that failed may have stopped before some of a store's cases.
    if (failed + unexpected + failed_parts == 0) print_stores()
    printf "%d passed, %d failed\n", passed, failed
    exit (failed + unexpected > 0)
}
