#!/bin/sh
# Brings the containers in line with compose.yaml and the image, while the cluster keeps serving. It starts the nodes
# that are down, and recreates outdated ones one at a time, each only when `ticketing node can-stop` allows it.
# It is safe to interrupt and repeat, but run only one copy at a time. TIMEOUT is the seconds allowed per step.
set -eu
cd -P "$(dirname "$0")"

nodes="<<nodes>>"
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

compose() { docker compose --profile nodes "$@" </dev/null; }
cli() { compose run --rm -T cli "$@"; }
field() { id=$(compose ps --all --quiet "$1") && [ -n "$id" ] && docker inspect --format "{{$2}}" "$id"; }

# Only a successful query proves that a node is not running.
is_down() { running=$(compose ps --status running --quiet "$1") && [ -z "$running" ]; }

is_current() {
    [ "$1 $(field "$1" 'index .Config.Labels "com.docker.compose.config-hash"')" = "$(compose config --hash "$1")" ] &&
        [ "$(field "$1" .Image)" = "$(docker image inspect --format '{{.Id}}' "$(field "$1" .Config.Image)")" ]
}

is_healthy() {
    [ "$(field "$1" .State.Health.Status)" = healthy ] || { compose logs --tail 5 "$1" >&2; false; }
}

# This reads the answer, because `compose run` does not pass on the exit code under every engine.
can_stop() {
    answer=$(cli node can-stop --node "$1" --output json) || true
    echo "$answer" >&2
    echo "$answer" | grep -q '"can_stop": *true'
}

# Prints the first outdated node that can be recreated while a majority keeps running.
next_node() {
    for node in $outdated; do
        if is_down "$node" || can_stop "$node"; then echo "$node"; return; fi
    done
    return 1
}

# Compose finds containers by the project's name alone, so it would take another cluster's for outdated ones of ours.
containers=$(compose ps --all --quiet) # Stops here if Docker is unreachable or the file is invalid.
for id in $containers; do
    home=$(docker inspect --format '{{index .Config.Labels "com.docker.compose.project.working_dir"}}' "$id")
    if [ "$home" != "${MOVED_FROM:-}" ] && [ "$(cd -P "$home" 2>/dev/null && pwd)" != "$PWD" ]; then
        cat >&2 <<END
error: nothing was changed, because this project's name belongs to containers from $home.
hint: for a second cluster, choose another name: ticketing deploy compose --project NAME --force
hint: if it is this cluster, and its directory has moved, run: MOVED_FROM="$home" ./rollout.sh
END
        exit 1
    fi
done

down=
outdated=
for node in $nodes; do
    if is_down "$node"; then down="$down $node"; elif ! is_current "$node"; then outdated="$outdated $node"; fi
done

# shellcheck disable=SC2086
[ -z "$down" ] || compose up --detach $down

while [ -n "$outdated" ]; do
    echo "Outdated:$outdated"
    next=$(wait_for "a node that can stop safely" next_node)
    compose up --detach "$next"
    wait_for "$next to vote again" is_healthy "$next"
    outdated=$(echo "$outdated " | sed "s/ $next / /; s/ *$//")
done

# Removes the containers of nodes that a resize has taken out of the cluster.
compose up --detach --no-recreate --remove-orphans
for node in $nodes; do
    is_healthy "$node" 2>/dev/null || echo "Waiting for $node. For the reason, run: docker compose run --rm cli status"
    wait_for "$node to vote in a serving cluster" is_healthy "$node"
done
echo "All nodes are up to date and healthy."
