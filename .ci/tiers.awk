# Checks that every Rust test has a place to run, and that every filter selects a test. .ci/run gives it four files:
#
#   1 to 3  all tests, the ignored ones, and the second tier, each as lines of "BINARY-ID TEST" from nextest
#   4       lines of "NAME|ARGUMENTS OF CARGO TEST", for the first tier, the soaks and the scripts
#
# Only an ignored test may be left to a soak or a script. The line LEFT_TO_SOAKS runs nothing; only its filters count.

function fault(text) {
    print text
    failed = 1
}

# The option of `cargo test` that selects this binary.
function target_of(id) {
    if (sub(/.*::bin\//, "", id)) return "--bin " id
    return sub(/.*::/, "", id) ? "--test " id : "--lib"
}

function select_tests(owner, arguments,    words, count, i, targets, filters, filtered, filter, mode, test, matches) {
    count = split(arguments, words, " ")
    for (i = 1; i <= count; i++) {
        if (words[i] == "--lib") {
            targets["--lib"] = 1
        } else if (words[i] == "--test" || words[i] == "--bin") {
            targets[words[i] " " words[i + 1]] = 1
            i++
        } else if (words[i] ~ /^--(include-)?ignored$/) {
            mode = words[i]
        } else if (words[i] !~ /^-/) {
            filters[words[i]] = filtered = 1
        }
    }
    if (!filtered) filters["*"] = 1

    for (filter in filters) {
        matches = 0
        for (test in name) {
            if (!(target[test] in targets) || (filtered && !index(name[test], filter))) continue
            if ((test in ignored) ? mode == "" : mode == "--ignored") continue
            matches++
            if (owner == "tests/run" && (test in second)) fault(test " is in both tiers")
            if (owner == "tests/run" || ((test in ignored) && owner != "LEFT_TO_SOAKS")) placed[test] = 1
        }
        if (!matches) fault("the filter " filter " of " owner " matches no test")
    }
}

FILENAME == ARGV[1] { name[$0] = $2; target[$0] = target_of($1) }
FILENAME == ARGV[2] { ignored[$0] = 1 }
FILENAME == ARGV[3] { second[$0] = placed[$0] = 1 }
FILENAME == ARGV[4] { split($0, fields, "|"); select_tests(fields[1], fields[2]) }

END {
    for (test in name) {
        if (!(test in placed)) fault(test " is in no tier; see \"Tiers\" in docs/contributing.md")
    }
    exit failed
}
