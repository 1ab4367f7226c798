# Runs the scripts of this directory that the arguments name, all in one guest, because starting two
# peers under emulation takes minutes. A script that fails does not prevent the others.
. "$SHOAL_ROOT/test/vm/scripts/containers/lib.sh"

step "the peers"
bring_up
failed=
for part in "$@"; do
  step "$part"
  sh "$SHOAL_ROOT/test/vm/scripts/containers/$part.sh" || failed="$failed $part"
done
[ -z "$failed" ] || { echo "FAILED:$failed"; exit 1; }
step "done"
