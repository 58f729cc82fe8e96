# shellcheck shell=bash
# Background jobs that end with their script. The quick start and the test scripts source this.

# Starts a command in a process group of its own, and leaves its pid in $!. The command gets
# SIGTERM even if this script is killed.
start_job() {
    set -m
    setpriv --pdeathsig TERM "$@" </dev/null &
    set +m
}

# Runs a long command. Bash would put off its traps until a foreground command has ended.
run_job() {
    start_job "$@"
    wait $!
}

# Terminates the jobs with their children, and waits until they have cleaned up.
stop_jobs() {
    local job
    for job in $(jobs -rp); do
        # The job may have ended meanwhile.
        kill -TERM -- "-$job" 2>/dev/null || true
    done
    wait
}

trap stop_jobs EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
