# Checks a node's external certificate on its host, as the node's user, so that the key never travels.
# host_certificate.py sends this text to `sh -eus` over SSH, after lines that set these variables:
#
#   dir               the node's directory, which may not exist yet
#   owner             the user who will own that directory
#   certificate, key  the paths in node.toml
#   bundle            the roots to trust, in base64
#   hosts             the names that the certificate must list, separated by spaces
#   unit              where the systemd unit is, if it is installed
#   hidden            the folders that the unit hides from the node, separated by spaces
#   mark              the prefix that tells our output from a login script's
#
# It reports `unreadable` with the reason, or `checked` with the JSON of `ticketing cert check`. That JSON is
# missing if the host lacks the command.
#
# shellcheck shell=sh disable=SC2154

# report OUTCOME TEXT ends the script. The caller splits the output into words, so the text travels in base64.
report() {
    echo "$mark $1 $(printf '%s\n' "$2" | base64 -w0) done"
    exit 0
}

# A drop-in that changes the sandbox may show any folder to the node.
has_default_sandbox() {
    [ -f "$unit" ] && ! grep -qsE '^(Bind|ProtectHome|PrivateTmp)' "${unit%.service}"*.d/*.conf
}

# Relative paths start in the node's directory.
case $certificate in /*) ;; *) certificate=$dir/$certificate ;; esac
case $key in /*) ;; *) key=$dir/$key ;; esac
# The node's user may not enter the login's home directory.
cd /

# After this block, "$@" before a command runs it as the node's user. It is empty unless the login is root.
user=$(id -un)
if [ "$(id -u)" = 0 ]; then
    if [ -d "$dir" ]; then
        user=$(stat -Lc %U "$dir")
    fi
    if [ "$user" = root ] && id "$owner" >/dev/null 2>&1; then
        user=$owner
    fi
    # Unlike a push, this keeps the user's groups, as systemd does. Agents often share a key through one.
    set -- setpriv --reuid "$user" --regid "$(id -g "$user")" --init-groups
fi

for file in "$certificate" "$key"; do
    if ! cause=$(LC_ALL=C "$@" head -c1 "$file" 2>&1 >/dev/null); then
        report unreadable "the user $user cannot read $file: ${cause##*: }"
    fi
    has_default_sandbox || continue
    for folder in $hidden; do
        case $(readlink -f "$file") in "$folder"*)
            report unreadable "$file leads into $folder, which the systemd unit hides from the node" ;;
        esac
    done
done

# The program that the unit starts may not be on the login's PATH.
program=$(sed -n 's/^ExecStart=\([^ ]*\).*/\1/p' "$unit" 2>/dev/null) || program=ticketing

# A new host has no tls/ca.pem yet, so the roots get a temporary file.
roots=$(mktemp /tmp/ticketing-roots.XXXXXX)
trap 'rm -f "$roots"' EXIT
printf %s "$bundle" | base64 -d >"$roots"
chmod 644 "$roots"

set -- "$@" "$program" cert check --json --ca "$roots" --cert-file "$certificate" --key-file "$key"
for host in $hosts; do
    set -- "$@" --host "$host"
done
# A message must name the file that the operator knows, and not the temporary one.
report checked "$("$@" </dev/null 2>/dev/null | sed "s|$roots|tls/ca.pem|g")"
