#!/bin/sh
# The life of the package, run as a service by the systemd of sandbox.sh. On success it writes the
# list of files that the package left behind.

(cd /run/changes && echo none && find . -type f -o -type l) >/run/before
property() { systemctl show --value -p "$1" "${2:-weaver}"; }
fails() { if "$@"; then return 1; fi; }

mkdir /etc/systemd/system/weaver.service.d
printf '[Service]\nStandardOutput=append:/run/results/log\nWatchdogSec=10\n' >/etc/systemd/system/weaver.service.d/test.conf

# This nmcli records its arguments, and whether NetworkManager would find our file. Then it fails.
mkdir /run/bin
cat >/run/bin/nmcli <<'SCRIPT'
#!/bin/sh
echo "$*:" $(ls /usr/lib/NetworkManager/conf.d/90-weaver.conf 2>/dev/null) >>/run/nmcli.log
exit 1
SCRIPT
chmod +x /run/bin/nmcli
PATH=/run/bin:$PATH
printf '[Service]\nType=oneshot\nExecStart=/bin/true\nRemainAfterExit=yes\n' >/etc/systemd/system/NetworkManager.service

# Another package's weave command survives installation and removal.
rm -f /usr/bin/weave
mkdir -p /run/tex/DEBIAN /run/tex/usr/bin
printf 'Package: tex\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test\n' >/run/tex/DEBIAN/control
echo tex >/run/tex/usr/bin/weave
dpkg-deb --build /run/tex /run/tex.deb
dpkg -i /run/tex.deb
dpkg -i /run/weaver.deb
weaver check-env 2>&1 | grep 'no password is set'
dpkg --purge weaver
grep -qx tex /usr/bin/weave
dpkg --purge tex

# Only a running NetworkManager is told to reload, and a failure does not stop the installation.
test ! -e /run/nmcli.log
systemctl start NetworkManager
dpkg -i /run/weaver.deb
test "$(cat /run/nmcli.log)" = 'general reload conf: /usr/lib/NetworkManager/conf.d/90-weaver.conf'
test "$(readlink /opt/cni/bin/weaver)" = /usr/bin/weaver
/usr/libexec/netavark/weave info | grep -q api_version
grep -qx Unmanaged=yes /usr/lib/systemd/network/00-weaver.network
grep -q ^unmanaged-devices /usr/lib/NetworkManager/conf.d/90-weaver.conf

# The first installation starts nothing. The daemon refuses the packaged settings, and systemd does not retry.
test "$(property ActiveState)" = inactive
fails systemctl start weaver
test "$(property ActiveState)" = failed
grep -q 'weaver: no password is set' /run/results/log

# A password that systemd would skip stops the service.
echo 'export WEAVE_PASSWORD=secret' >/etc/default/weaver
fails systemctl start weaver
systemctl stop weaver
grep -q 'default/weaver:1: systemd ignores' /run/results/log

sh -ex /run/upgrade.sh

# When "systemctl start" returns, the daemon answers. The hardening options leave its features intact.
printf '%s\n' 'WEAVE_PASSWORD=k7Qm2ZxW9cVb4NpL6tRy8HsD' 'PEERS="127.0.0.2:1 127.0.0.3:1"' \
	'WEAVER_FLAGS="--mode bridge --expose --ipalloc-init consensus=1"' >/etc/default/weaver
systemctl start weaver
weaver status | grep 'Encryption: enabled'
bash -c '. /usr/share/bash-completion/completions/weaver && complete -p weaver'
weave status targets | grep 127.0.0.3:1
ip -d link show type tun | grep 'master weave'

# A new host waits for its peers before it attaches a workload.
weaver set --remove-peer 127.0.0.2:1,127.0.0.3:1
ip netns add container
weaver attach /run/netns/container
ip -n container addr show ethwe | grep 'inet 10\.'
weaver detach /run/netns/container
ip netns del container

# Keepalives arrive, and the watchdog replaces a daemon that hangs.
pid=$(property MainPID)
first=$(property WatchdogTimestampMonotonic)
while [ "$(property WatchdogTimestampMonotonic)" = "$first" ]; do sleep 0.1; done
test "$(property MainPID)" = "$pid"
kill -STOP "$pid"
until [ "$(property MainPID)" != "$pid" ] && systemctl -q is-active weaver; do sleep 0.1; done
sed -i /WatchdogSec/d /etc/systemd/system/weaver.service.d/test.conf

# An upgrade restarts the service and the units of "weave launch", but not with a broken file or without a password.
printf '[Service]\nExecStart="/usr/bin/weaver" version\nRemainAfterExit=yes\n' >/etc/systemd/system/launched.service
systemctl daemon-reload
systemctl start launched
pid=$(property MainPID) launched=$(property InvocationID launched)
dpkg -i /run/weaver.deb
test "$(property MainPID)" != "$pid"
test "$(property InvocationID launched)" != "$launched"
pid=$(property MainPID)
echo 'WEAVER_PASSWORD=secret' >>/etc/default/weaver
dpkg -i /run/weaver.deb
test "$(property MainPID)" = "$pid"
echo 'PEERS=' >/etc/default/weaver
dpkg -i /run/weaver.deb 2>&1 | grep 'was not restarted'
test "$(property MainPID)" = "$pid"

dpkg --purge weaver
fails systemctl is-active launched
test "$(tail -n 1 /run/nmcli.log)" = 'general reload conf:'
{
	ip -o link | grep -v 'lo:' | sed 's/^/interface /'
	cd /run/changes && find . -type f -o -type l | grep -vxFf /run/before || true
} >/run/results/left
