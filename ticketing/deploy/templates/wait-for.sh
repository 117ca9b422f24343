timeout=${TIMEOUT:-300}
errors=$(mktemp)
trap 'rm -f "$errors"' EXIT

# wait_for WHAT COMMAND...: repeats the command until it succeeds, and shows its last errors if time runs out.
wait_for() {
    what=$1
    shift
    deadline=$(($(date +%s) + timeout))
    until "$@" 2>"$errors"; do
        if [ "$(date +%s)" -ge "$deadline" ]; then
            cat "$errors" >&2
            echo "error: timed out waiting for $what. Fix the cause, then run this script again." >&2
            exit 1
        fi
        sleep 2
    done
}
