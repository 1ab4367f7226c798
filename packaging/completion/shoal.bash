# Completion of shoal(1) for bash.
_shoal() {
  # COMP_WORDS is also split at colons, which would shift the arguments.
  local line=${COMP_LINE:0:COMP_POINT} words
  read -ra words <<<"$line"
  [[ $line != *[[:space:]] ]] || words+=('')
  mapfile -t COMPREPLY < <("$1" __complete "${words[@]:1}" 2>/dev/null | cut -f1)
}
complete -o default -F _shoal shoal
