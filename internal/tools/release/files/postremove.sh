#!/bin/sh
# Debian passes the action, such as "remove" or "upgrade". RPM passes the number of versions that remain.
set -e
case "$1" in
remove | purge | 0)
	if [ "$(readlink /usr/bin/weave)" = weaver ]; then
		rm /usr/bin/weave
	fi
	# Our configuration file is gone, so NetworkManager may manage devices with these names again.
	if [ -d /run/systemd/system ] && systemctl --quiet is-active NetworkManager.service; then
		nmcli general reload conf || true
	fi
	;;
esac
if [ "$1" = purge ]; then
	rm -rf /var/lib/weaver
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
