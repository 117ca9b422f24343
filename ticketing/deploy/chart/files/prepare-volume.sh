# The first process of a container ignores SIGTERM unless it has a handler.
trap "exit 143" TERM
umask 077
files=/etc/ticketing/node-$ORDINAL
cd /node
note() { printf '%s\n' "$2" > "$1.new" && mv -f "$1.new" "$1"; }
# With the chart, a pod can start before the admin pod has written its settings to the Secret. A pod that
# has run before does not wait, because the Secret may have moved on to newer settings.
# If the admin pod finds the settings invalid, the node starts with the last valid ones.
has_settings() {
  [ -z "${SETTINGS:-}" ] || [ "$(cat pod)" = "$POD_UID" ] || [ "$(cat /etc/ticketing/settings)" = "$SETTINGS" ] ||
    [ "$(cat /etc/ticketing/invalid-settings)" = "$SETTINGS" ]
}
is_configured() { [ -e "$files.toml" ] && has_settings 2>/dev/null; }
is_configured || echo "Waiting for the files of node-$ORDINAL. With the Helm chart, the admin pod's log says why."
until is_configured; do sleep 1; done
# In place. After a relabel of the volume, a rename here would look as if state/ had been moved.
printf '%s\n' "${POD_UID:-}" > pod
# After `ticketing node replace` or a resize, the volume may hold a node that the cluster has retired.
# A lower generation means a cancelled replacement if the node has not joined, and otherwise an outdated Secret.
wanted=$(cat "$files.generation")
[ -s generation ] || note generation "$wanted"
found=$(cat generation)
if [ "$wanted" -gt "$found" ] || { [ "$wanted" -lt "$found" ] && [ -e state/replace.json ]; }; then
  rm -rf state
  note generation "$wanted"
fi
mkdir -p state
cd state
# Only a volume that has never been part of a cluster gets the bootstrap permit or the command of `node replace`.
if [ -e record.json ] || [ -e floor.json ]; then exit 0; fi
for file in permit.json replace.json; do
  if [ -e "$files.$file" ]; then note "$file" "$(cat "$files.$file")"; else rm -f "$file"; fi
done
