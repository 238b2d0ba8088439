#compdef weaver
# The program generates the script, which replaces this function.
eval "$(/usr/bin/weaver completion zsh)"
_weaver "$@"
