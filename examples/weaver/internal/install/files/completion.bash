# The program generates the script, so completion always matches the installed version.
eval "$(/usr/bin/weaver completion bash)"
