# The program generates the script, so completion always matches the installed version.
/usr/bin/weaver completion fish | source
