#!/bin/sh
# Upgrades the package on three hosts under traffic, and checks the life of the kept sockets. scenario.sh
# runs it while the package is installed and its service is stopped. Host a is the sandbox itself. Hosts b
# and c are network namespaces whose units are copies of the packaged unit.
#
#   lan (name server) --+-- a: client, neighbour
#                       +-- b: server, guarded --+-- office (printer)
#                       +-- c -------------------+

fails() { if "$@"; then return 1; fi; }
eventually() { until "$@" >/dev/null 2>&1; do sleep 0.1; done; }
on() { host=$1 && shift && weaver "$@" --http-addr "/run/weaver-$host.sock"; }
attach() { host=$1 name=$2 && shift 2 && on "$host" attach --name "$name" "$@" "/run/netns/$name" | sed 's,/.*,,;q'; }
says() { text=$1 && shift && "$@" | grep -q "$text"; }
links() { [ "$(on "$1" status connections | grep -c "established.*$2")" = 2 ]; }
tap() { ip -o link show type tun | cut -d: -f1; }
# configure PASSWORD [FLAGS] sets the options of all hosts.
configure() {
	for host in a b c; do
		printf '%s\n' "WEAVE_PASSWORD=$1" 'PEERS="192.0.2.1 192.0.2.2 192.0.2.3"' \
			"WEAVER_FLAGS=--expose --nickname $host --name 02::$host --resolv-conf /run/upstream.conf --http-addr /run/weaver-$host.sock --db-prefix /run/db-$host/ $2" >"/run/$host.env"
	done
	cp /run/a.env /etc/default/weaver
}
# join SWITCH HOST ADDRESS connects a host to the bridge in the namespace SWITCH.
join() {
	ip -n "$1" link add name "$2" up master switch type veth peer name "$1" netns "$2"
	ip -n "$2" addr add "$3/24" dev "$1"
	ip -n "$2" link set dev "$1" up
}

ip netns attach a 1
for ns in b c lan office client neighbour server guarded; do ip netns add $ns && ip -n $ns link set lo up; done
for ns in lan office; do ip -n $ns link add switch up type bridge; done
ip -n lan addr add 192.0.2.53/24 dev switch
ip -n office addr add 198.51.100.9/24 dev switch
join lan a 192.0.2.1
join lan b 192.0.2.2
join lan c 192.0.2.3
join office b 198.51.100.2
join office c 198.51.100.3
echo 'nameserver 192.0.2.53' >/run/upstream.conf
for host in b c; do
	nsenter --net=/run/netns/$host sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
	# The package restarts the units whose program is quoted, as "weave launch" writes it.
	sed -e 's,^ExecStart=/usr/bin/weaver,ExecStart="/usr/bin/weaver",' -e "s,/etc/default/weaver,/run/$host.env," \
		-e "/^\[Service\]/a NetworkNamespacePath=/run/netns/$host\nStandardOutput=append:/run/results/log-$host" \
		/usr/lib/systemd/system/weaver.service >/etc/systemd/system/weaver-$host.service
done
units="weaver weaver-b weaver-c"
systemctl daemon-reload
configure '' '--min-security none'
systemctl start $units

attach a client >/dev/null
neighbour=$(attach a neighbour)
server=$(attach b server --service echo)
guarded=$(attach b guarded --allow-from client)
resolver=$(on a expose | sed 's,/.*,,;q')
on b route add 198.51.100.0/24
on c route add 198.51.100.0/24
mkdir -p /etc/netns/client
echo "nameserver $resolver" >/etc/netns/client/resolv.conf

# This script upgrades the package while the C library looks up names too.
cat >/run/upgrade-package.sh <<'SCRIPT'
for name in neighbour.weave.local server.weave.local printer.example.com; do
	ip netns exec client sh -c 'while [ ! -e /run/upgraded ]; do getent ahosts $0 >/dev/null || echo $0 >>/run/unresolved; sleep 0.02; done' $name &
done
dpkg -i /run/weaver.deb
touch /run/upgraded
wait
rm /run/upgraded
! cat /run/unresolved 2>/dev/null
SCRIPT
upgrade_under_traffic() {
	for host in a b c; do eventually links $host "$1"; done
	eventually says standby on a route list
	eventually ip netns exec client getent ahosts echo.weave.local
	before=$(systemctl show --value -p InvocationID $units | grep .)
	/run/traffic "$neighbour" "$server" "$guarded" "$resolver" sh -e /run/upgrade-package.sh
	fails says "$before" systemctl show --value -p InvocationID $units
}

# The best data path of this kernel, and then encryption in user space.
upgrade_under_traffic 'sleeve2\|fastdp2'
configure secret '--mode bridge'
systemctl restart $units
upgrade_under_traffic sleeve2
systemctl stop weaver-b weaver-c

# A crash keeps the TAP device.
index=$(tap) pid=$(systemctl show --value -p MainPID weaver)
kill -KILL "$pid"
eventually says '^[1-9]' systemctl show --value -p NRestarts weaver
eventually systemctl is-active weaver
test "$(tap)" = "$index"

# A stop releases the ports and the device at once.
for i in 1 2 3; do
	systemctl stop weaver
	systemctl start weaver
done

# A service that cannot start does not keep its sockets while systemd retries.
for mistake in 'export PEERS=x' 'WEAVER_FLAGS=--no-such-flag'; do
	echo "$mistake" >/etc/default/weaver
	fails systemctl restart weaver
	eventually fails says . tap
	configure secret '--mode bridge'
	systemctl restart weaver
done

systemctl stop weaver
weaver reset --db-prefix /run/db-a/
rm -r /etc/netns /etc/systemd/system/weaver-[bc].service
ip link del lan
ip -all netns del
