# shellcheck shell=bash
# Writes the report of .ci/nightly, which has one row for each stage that ran. Each run adds to the same file,
# so the stages of a release can run at different times.

report=${target:?}/nightly-report.md
running_stage=

begin_stage() {
    running_stage=$1
    stage_began=$SECONDS
    # A checkout with uncommitted changes gives COMMIT-dirty.
    stage_commit=$(git describe --always --dirty --abbrev=8 --exclude='*')
}

# Adds a row for the running stage, with the result $1.
report_stage() {
    local minutes=$(((SECONDS - stage_began + 59) / 60))
    mkdir -p "$target"
    [ -f "$report" ] || printf '%s\n' '| Stage | Result | Commit | Ended (UTC) | Minutes |' '|---|---|---|---|--:|' >"$report"
    echo "| $running_stage | $1 | $stage_commit | $(date -u '+%F %R') | $minutes |" >>"$report"
    running_stage=
}

# A stage that fails ends the script, so the script calls this when it exits.
report_unfinished_stage() {
    [ -n "$running_stage" ] || return 0
    report_stage failed
    cat "$report"
}
