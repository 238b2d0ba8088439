#!/bin/sh
# Usage: boot.sh DIR TOOLBOX, as the first process in new namespaces.
#
# Boots systemd with DIR/root as its root directory. /usr is a copy-on-write view of this system's /usr,
# without its units. systemd sees only its own control group, and the kernel's global settings read-only.
set -eu
mount --make-rprivate /
cd "$1"
mount --bind root root
mount -t overlay overlay -o lowerdir=/usr,upperdir=usr,workdir=work root/usr
mount --bind units root/usr/lib/systemd/system
mount --bind -o ro "$2" root/opt/tools
mount -t proc proc root/proc
mount --bind root/proc/sys/net root/proc/sys/net
mount --rbind root/proc/sys root/proc/sys
mount -o remount,bind,ro root/proc/sys
mount -t sysfs -o ro sysfs root/sys
mount -t cgroup2 cgroup2 root/sys/fs/cgroup
for dir in dev run tmp; do mount -t tmpfs -o mode=755 tmpfs root/$dir; done
mkdir root/dev/net root/run/old root/run/lock
for device in null zero full random urandom net/tun; do cp -a /dev/$device root/dev/$device; done

# Programs tell a reboot from a restart by the boot ID. A unit with a sandbox gets its own /proc, and
# needs this mount again; see MachineConfig.Sandboxed.
cat /proc/sys/kernel/random/uuid >root/run/boot_id
mount --bind root/run/boot_id root/proc/sys/kernel/random/boot_id

cd root
pivot_root . run/old
umount -l /run/old
mount --make-rshared /
echo booting
exec env -i container=test SYSTEMD_GENERATOR_PATH=/nonexistent /usr/lib/systemd/systemd --system --unit=multi-user.target --log-target=journal >/dev/null 2>&1
