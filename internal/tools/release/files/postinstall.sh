#!/bin/sh
set -e

# TeX Live has a program named weave too. The package does not own the link, so that both packages
# can be installed together.
if [ ! -e /usr/bin/weave ] && [ ! -L /usr/bin/weave ]; then
	ln -s weaver /usr/bin/weave
elif [ "$(readlink /usr/bin/weave)" != weaver ]; then
	echo "weaver: /usr/bin/weave belongs to another program; to get the weave command, run: ln -s /usr/bin/weaver /usr/local/bin/weave" >&2
fi

if grep -qs '^# Written by "weaver install"' /etc/systemd/system/weaver.service; then
	echo "weaver: the service still runs the executable from before the package; to switch, run: /usr/bin/weaver install" >&2
fi

# An upgrade restarts the running daemons, including those that "weave launch" started. A first
# installation starts nothing, because the daemon needs its options first.
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	# NetworkManager reads its configuration files only when it starts or is told to. "systemctl reload"
	# would also restart its DNS plugin, which interrupts name resolution.
	if systemctl --quiet is-active NetworkManager.service; then
		nmcli general reload conf || echo "weaver: NetworkManager has not read its new configuration; run: systemctl reload NetworkManager" >&2
	fi

	# A daemon keeps running if this release would refuse its settings, or would lose its peers.
	if systemctl --quiet is-active weaver.service || systemctl --quiet is-enabled weaver.service; then
		if /usr/bin/weaver check-env; then
			systemctl try-restart weaver.service || echo "weaver: the daemon did not start; see journalctl -u weaver" >&2
		else
			echo 'weaver: the daemon was not restarted; correct its settings before the next boot, for example with "weaver set"' >&2
		fi
	fi
	for file in $(grep -ls '^ExecStart="/usr/bin/weaver"' /etc/systemd/system/*.service); do
		unit=${file##*/}
		if /usr/bin/weaver check-env --unit "$unit"; then
			systemctl try-restart "$unit" || echo "weaver: the daemon did not start; see journalctl -u $unit" >&2
		else
			echo "weaver: $unit was not restarted; before the next boot, run \"weave stop\", and \"weave launch\" with other options" >&2
		fi
	done
fi
