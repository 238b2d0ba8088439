# Usage: server.sh RELEASE TOOLS
#
# Installs a server into the directory "result". The packages are those of an Ubuntu server with Docker and libvirt.
# They keep their default settings; only the files that an installer writes are added.
set -eu
release=$1 tools=$2
export PATH="$PATH:/usr/sbin:$tools/bin" LC_ALL=C

packages="linux-image-amd64 initramfs-tools systemd-sysv udev dbus libpam-systemd
	netplan.io systemd-resolved openssh-server apparmor ufw
	docker.io docker-cli libvirt-daemon-system libvirt-clients qemu-system-x86
	iproute2 iputils-ping nftables procps busybox-static"
keys=$tools/root/usr/share/keyrings/debian-archive-keyring.gpg

"$tools/root/usr/bin/mmdebstrap" --mode=root --variant=minbase --keyring="$keys" --include="$(echo $packages)" \
	--dpkgopt=force-unsafe-io "$release" root \
	"deb http://deb.debian.org/debian $release main" \
	"deb http://deb.debian.org/debian-security $release-security main"

echo "/dev/vda / ext4 defaults 0 0" > root/etc/fstab
echo "127.0.0.1 localhost" > root/etc/hosts
(umask 077; echo 'network: {version: 2, ethernets: {uplink: {match: {name: "en*"}, dhcp4: true}}}' > root/etc/netplan/50-uplink.yaml)
ln -sf ../run/systemd/resolve/stub-resolv.conf root/etc/resolv.conf

# Each machine gets an identity of its own when it first boots.
rm -f root/etc/hostname root/var/lib/dbus/machine-id
: > root/etc/machine-id

mkdir result
cp root/boot/vmlinuz-* result/kernel
cp root/boot/initrd.img-* result/initramfs
mke2fs -q -t ext4 -d root result/disk 6G
