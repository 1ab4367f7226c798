#compdef shoal
# Completion of shoal(1) for zsh.
_shoal() {
  local -a lines
  lines=(${(f)"$($words[1] __complete "${(@)words[2,CURRENT]}" 2>/dev/null)"})
  lines=("${(@)lines//:/\\:}")
  lines=("${(@)lines/$'\t'/:}")
  if (($#lines)); then _describe shoal lines; else _files; fi
}
if [[ $funcstack[1] == _shoal ]]; then _shoal "$@"; else compdef _shoal shoal; fi
