#!/bin/sh
# Usage, as root on a node's host: install.sh [NODE_DIRECTORY]
# Creates the service user and installs the unit. Given a node's directory, also installs, enables and starts
# that node. It is safe to repeat: an installed node's files are never replaced.
set -eu

fail() { echo "error: $*" >&2; exit 2; }

base=/var/lib/ticketing
[ $# -le 1 ] || fail "usage: install.sh [NODE_DIRECTORY]"
[ "$(id -u)" = 0 ] || fail "run this script as root"
[ -x <<program>> ] || fail "<<program>> is missing; install ticketing on this host first"
if [ $# = 1 ]; then
    # `node replace` and `resize` prepare node-2 in a directory such as node-2-1.
    node=$(basename "$1" | sed -E 's/^(node-[0-9]+)-[0-9]+$/\1/')
    case $node in *[!a-z0-9-]*) fail "$node is not the name of a node" ;; esac
    if [ -e "$base/$node" ]; then source=$base/$node; else source=$1; fi
    [ -f "$source/node.toml" ] || fail "$source/node.toml is missing; copy it from the cluster directory"
fi

getent group ticketing >/dev/null || groupadd --system ticketing
getent passwd ticketing >/dev/null ||
    useradd --system --gid ticketing --home-dir $base --shell /usr/sbin/nologin ticketing
if ! problem=$(cd / && runuser -u ticketing -- <<program>> --version 2>&1); then
    fail "the user ticketing cannot run <<program>>: $problem
hint: install the program and its Python outside home directories, readable by all users (umask 022)"
fi
for file in <<program>> "$(sed -n '1s/^#! *\([^ ]*\).*/\1/p' <<program>>)"; do
    case $(readlink -f "$file") in /home/* | /root/*)
        fail "$file leads into a home directory, which the unit hides; install it under /opt or /usr" ;;
    esac
done
install -d -m 755 $base
install -m 644 "$(dirname "$0")/ticketing@.service" /etc/systemd/system/
systemctl daemon-reload
[ $# = 1 ] || exit 0

if [ -e "$base/$node" ]; then
    # Copying again would restore a used bootstrap permit or revoked credentials.
    echo "Keeping the existing files in $base/$node."
else
    rm -rf "$base/.$node.new"
    (umask 077 && cp -RL "$source" "$base/.$node.new")
    mv "$base/.$node.new" "$base/$node"
fi
chown -R ticketing:ticketing "$base/$node"
systemctl enable "ticketing@$node"
systemctl start "ticketing@$node"
echo "Enabled and started ticketing@$node."
