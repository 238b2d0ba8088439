#!/bin/sh
# Usage: sandbox.sh PACKAGE TRAFFIC SCRATCH RESULTS, as the first process in new namespaces.
#
# Boots systemd in a copy-on-write view of this system and lets it run scenario.sh. systemd sees none
# of the system's units, only its own control group, and the kernel's global settings read-only.
set -eu
package=$1 traffic=$2 scratch=$3 results=$4 testdata=$PWD/testdata

mount --make-rprivate /
mount -t tmpfs tmpfs "$scratch"
cd "$scratch"
mkdir changes work root
mount -t overlay overlay -o lowerdir=/,upperdir=changes,workdir=work root
mount -t proc proc root/proc
mount --bind root/proc/sys/net root/proc/sys/net
mount --rbind root/proc/sys root/proc/sys
mount -o remount,bind,ro root/proc/sys
mount -t sysfs -o ro sysfs root/sys
mount -t cgroup2 cgroup2 root/sys/fs/cgroup
for dir in dev run tmp etc/systemd/system; do mount -t tmpfs -o mode=755 tmpfs root/$dir; done
mkdir root/dev/net root/run/units root/run/results root/run/changes root/run/old
for device in null zero random urandom net/tun; do cp -a /dev/$device root/dev/$device; done
mount --bind "$results" root/run/results
mount --bind changes root/run/changes
cp "$package" root/run/weaver.deb
cp "$traffic" "$testdata/scenario.sh" "$testdata/upgrade.sh" root/run/

for target in sysinit basic network-online multi-user; do echo '[Unit]' >root/run/units/$target.target; done
ln -s /usr/lib/systemd/system/weaver.service root/run/units/weaver.service
cat >root/run/units/scenario.service <<UNIT
[Unit]
SuccessAction=exit-force
FailureAction=exit-force
[Service]
Type=oneshot
ExecStart=/bin/sh -ex /run/scenario.sh
StandardOutput=append:/run/results/log
UNIT

cd root
pivot_root . run/old
umount -l /run/old
mount --make-rshared /
exec env -i container=test SYSTEMD_UNIT_PATH=/etc/systemd/system:/run/units SYSTEMD_GENERATOR_PATH=/nonexistent \
	/lib/systemd/systemd --system --unit=scenario.service --log-target=null
