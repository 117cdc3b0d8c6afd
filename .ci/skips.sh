# shellcheck shell=bash
# A test that did not run has not passed: enforces `allowed-skips`. Source this in the root of the repository.

# REASON
is_allowed_skip() {
    local allowed
    while read -r allowed; do
        if [[ $1 == "$allowed"* ]]; then return 0; fi
    done < <(grep '^[^# ]' .ci/allowed-skips)
    return 1
}

# COMMAND...: fails if the command fails, or skips something that is not allowed. A script that cannot run prints
# `skipped: REASON`, and exits with 77.
run_script() {
    local log reason reasons
    local status=0
    log=$(mktemp)
    "$@" >"$log" 2>&1 || status=$?
    cat "$log"
    mapfile -t reasons < <(sed -n 's/^skipped: //p' "$log")
    rm "$log"
    for reason in "${reasons[@]}"; do
        is_allowed_skip "$reason" && continue
        echo "FAILED: $*: this skip is not in .ci/allowed-skips: $reason" >&2
        return 1
    done
    if [ $status = 77 ] && [ ${#reasons[@]} != 0 ]; then return 0; fi
    return $status
}

# [FILTER]...: runs each ignored test, unless its reason is allowed.
run_ignored_tests() {
    local cargo_test=(cargo test --locked --workspace --tests --no-fail-fast --)
    local output names reports report name reason
    local selected=()
    output=$("${cargo_test[@]}" --ignored --list "$@")
    mapfile -t names < <(sed -n 's/: test$//p' <<<"$output")
    [ ${#names[@]} != 0 ] || { echo "FAILED: no ignored test was found" >&2; return 1; }

    # The list has no reasons. Only a run that ignores the tests prints them.
    output=$("${cargo_test[@]}" --format pretty --color never --exact "${names[@]}")
    mapfile -t reports < <(sed -nE 's/^test ([^ ]+) .*\.\.\. ignored,?/\1/p' <<<"$output")
    [ ${#reports[@]} = ${#names[@]} ] || { echo "FAILED: not all ignored tests are reported in: $output" >&2; return 1; }

    for report in "${reports[@]}"; do
        read -r name reason <<<"$report"
        if is_allowed_skip "$reason"; then echo "skipped: $reason ($name)"; else selected+=("$name"); fi
    done
    [ ${#selected[@]} != 0 ] || { echo "FAILED: no ignored test is left to run" >&2; return 1; }
    "${cargo_test[@]}" --ignored --exact "${selected[@]}"
}
