package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A firewall consists of shell scripts that start it with its defaults and an open SSH port, save its
// rules, and restore them.
type firewall struct {
	daemon, start, save, restore string
	open                         bool   // it does not filter input
	blocks                       string // the cells in which traffic fails at first, without IPv6 and, if tested, with it
}

// iptablesFirewall drops by default, with either back end of iptables.
func iptablesFirewall(program, blocks string) firewall {
	return firewall{
		start: "i=" + program + `; $i -P FORWARD DROP; $i -A INPUT -i lo -j ACCEPT; $i -A INPUT -p tcp --dport 22 -j ACCEPT
			$i -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT; $i -A INPUT -j REJECT`,
		save: program + "-save > /run/saved", restore: program + "-restore < /run/saved", blocks: blocks,
	}
}

var firewalls = map[string]firewall{
	"iptables":        iptablesFirewall("iptables", "..xx"),
	"iptables-legacy": iptablesFirewall("iptables-legacy", "..xx"),
	"ufw": {
		start: `cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw/
			sed -i -E 's/^(IPT_SYSCTL|IPT_MODULES)=.*/\1=/' /etc/default/ufw
			sed -i 's/^LOGLEVEL=.*/LOGLEVEL=off/' /etc/ufw/ufw.conf
			ufw allow 22/tcp; ufw --force enable`,
		save:    `cp /etc/ufw/user*.rules /run/`,
		restore: `cmp() { [ "$(cat $1)" = "$(cat $2)" ]; }; cmp /run/user.rules /etc/ufw/user.rules || { cp /run/user*.rules /etc/ufw/; ufw reload; }`,
		blocks:  "..xx ..xx",
	},
	"firewalld": {
		daemon: `mkdir /run/dbus
			echo "<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen><auth>EXTERNAL</auth><policy context='default'>
				<allow user='*'/><allow own='*'/><allow send_destination='*'/><allow receive_sender='*'/></policy></busconfig>" > /run/bus.conf
			dbus-daemon --config-file=/run/bus.conf --fork
			exec firewalld --nofork --nopid --log-target console`,
		start:   `until nft list table inet firewalld && firewall-cmd -q --state; do sleep 0.3; done`,
		save:    `cp -r /etc/firewalld/zones /run/`,
		restore: `[ "$(cat /run/zones/*.xml)" = "$(cat /etc/firewalld/zones/*.xml)" ] || { rm /etc/firewalld/zones/*; cp /run/zones/* /etc/firewalld/zones/; firewall-cmd -q --complete-reload; }`,
		blocks:  ".xxx .xxx",
	},
	"nftables": {
		start: `nft 'table inet filter {
			chain input {
				type filter hook input priority 0; policy drop;
				ct state established,related accept; iif lo accept; tcp dport 22 accept;
				iifname eth0 icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept;
			}
			chain forward { type filter hook forward priority 0; policy drop; }
		}'`,
		save:    `nft list table inet filter > /run/saved`,
		restore: `{ echo delete table inet filter; cat /run/saved; } > /run/next; nft -f /run/next`,
		blocks:  ".xxx .xxx",
	},
	"docker": {
		start: `ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0
			for i in iptables ip6tables; do
				$i -P FORWARD DROP; $i -N DOCKER; $i -N DOCKER-USER; $i -A DOCKER-USER -j RETURN; $i -A FORWARD -j DOCKER-USER
				$i -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
				$i -A FORWARD -o docker0 -j DOCKER; $i -A FORWARD -i docker0 -j ACCEPT
			done
			iptables -t nat -N DOCKER; iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
			iptables -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
			sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1`,
		open:   true,
		blocks: ".... ....",
	},
}

// TestFirewalls runs the daemon beside real firewalls, with and without IPv6, an address on the overlay
// and br_netfilter. The check must fail exactly when traffic fails. One round of its commands must make
// the traffic work, and leave the host's other ports as they were.
//
// It does not run beside other tests. Its subtests have twenty daemons, and firewall-cmd gives up if
// firewalld does not get the processor time for a reload within 25 s.
func TestFirewalls(t *testing.T) {
	labtest.Heavy(t)
	if _, err := os.Stat("/proc/sys/net/bridge"); err != nil {
		labtest.Unavailable(t, fmt.Errorf("br_netfilter: %w", err))
	}
	var wg sync.WaitGroup // the subtests mostly wait, so they do not count towards -parallel
	for name, fw := range firewalls {
		for _, v6 := range []bool{false, true}[:len(strings.Fields(fw.blocks))] {
			wg.Go(func() { t.Run(fmt.Sprintf("%s,ipv6=%t", name, v6), func(t *testing.T) { testFirewall(t, name, v6) }) })
		}
	}
	wg.Wait()
}

// testNamedNetworks adds named networks to a host whose firewall serves the default network. The
// check's commands for the first network must also serve the second, and must open nothing else.
func testNamedNetworks(t *testing.T, name string, a firewallHost, b *host) {
	shop := addResident(t, a, b, "shop")
	if name == "firewalld" && len(shop.ports) == 2 { // no command helps, so the check leaves the choice to the user
		a.requireFinding("IPv6_rpfilter=no")
		a.sh("sed -i s/^IPv6_rpfilter=.*/IPv6_rpfilter=no/ /etc/firewalld/firewalld.conf; firewall-cmd -q --reload")
	}

	if !firewalls[name].open {
		require.NotEmpty(t, tryFlows(t, time.Second, shop.flows...)())
		failed, fixes, text := a.findings()
		t.Log(text)
		require.True(t, failed)
		require.Contains(t, text, "in network shop are lost")
		waitFor(t, func() bool {
			return strings.Contains(get(t, a.socket(), "/status"), "(in named networks")
		})
		a.sh(strings.Join(fixes, "\n"))
		requireClosed(t, shop.private...)
	}

	blog := addResident(t, a, b, "blog")
	a.requireServed(shop, blog)
	requireClosed(t, between(shop, blog)...)
}

func testFirewall(t *testing.T, name string, v6 bool) {
	fw := firewalls[name]
	a, b := firewallPair(t, fw)
	ssh, private := flow{b.Namespace, listenAt(t, a.Namespace, lanA, 22)}, flow{b.Namespace, listenAt(t, a.Namespace, lanA, 0)}

	flags := []string{"--ipalloc-init", "seed=02::1,02::2", fmt.Sprint("--ipv6=", v6)}
	a.sh("sysctl -w net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0")
	_, fixes, text := a.findings("--password", "k8Tz0qLw5RbN3vXe7HcJ1mYd", "--db-prefix", a.dir+"/", "--no-dns")
	require.Equal(t, fw.open, len(fixes) == 0, "the peer ports:\n%s", text)
	a.sh(strings.Join(fixes, "\n"))
	requireESP(t, b.Namespace, a.Namespace, lanA)
	a.start(append(flags, "--name", "02::1", "--resolv-conf", "/dev/null")...)
	a.report()
	a.sh(fw.save)
	b.start(append(flags, "--name", "02::2", lanA.String())...)
	far := b.container("far")
	farAddrs := b.attach(api.AttachRequest{NetNS: far.Path()}).Addresses
	waitFor(t, func() bool { c := a.report().Router.Connections; return len(c) == 1 && c[0].State == "established" })

	var blocked string
	var near *lab.Namespace
	for cell := range 4 {
		exposed, filtered := cell/2 == 1, cell%2
		a.sh(fmt.Sprintf("%s\nsysctl -w net.bridge.bridge-nf-call-iptables=%d net.bridge.bridge-nf-call-ip6tables=%[2]d", fw.restore, filtered))
		if cell == 1 && fw.blocks[cell] == 'x' { // the kernel does not announce the sysctl, so the shortcut polls it
			waitFor(t, func() bool { s := a.report().Shortcut; return s == nil || !s.Active })
		}
		if cell == 2 {
			require.NoError(t, a.Command(t.Context(), weaverPath(t), "expose", "--http-addr", a.socket()).Run())
			waitFor(t, func() bool { return len(a.report().Bridge.Firewall.Exposed) == len(farAddrs) })
		}
		near = a.container(fmt.Sprint("near", cell))
		var flows []flow
		for _, addr := range a.attach(api.AttachRequest{NetNS: near.Path(), DefaultRoute: exposed}).Addresses {
			flows = append(flows, flow{far, listenAt(t, near, addr.Addr(), 0)})
		}
		for _, addr := range farAddrs {
			flows = append(flows, flow{near, listenAt(t, far, addr.Addr(), 0)})
		}
		for _, addr := range a.report().Bridge.Addresses {
			outside := map[bool]netip.Addr{false: lanB, true: lanB6}[addr.Addr().Is6()]
			flows = append(flows, flow{near, netip.AddrPortFrom(addr.Addr(), 53)}, flow{near, listenAt(t, b.Namespace, outside, 0)})
		}

		wait := tryFlows(t, 3500*time.Millisecond, flows...)
		failed, fixes, text := a.findings()
		lost := wait()
		if !failed { // a stall can outlast the short timeout, but a blocked flow stays blocked
			for end := time.Now().Add(waitAtMost); len(lost) > 0 && time.Now().Before(end); time.Sleep(lookEvery) {
				lost = tryFlows(t, 3500*time.Millisecond, flows...)()
			}
		}
		t.Logf("exposed=%t br_netfilter=%d: lost %v\n%s", exposed, filtered, lost, text)
		require.Equal(t, len(lost) > 0, failed)
		// The rules let tunnel packets bypass the stack. With br_netfilter, they must also accept bridged packets.
		if s := a.report().Shortcut; !failed && name != "iptables-legacy" && s != nil && !strings.HasPrefix(s.Reason, "load programs") {
			a.awaitDirect()
		}
		if blocked += map[bool]string{false: ".", true: "x"}[failed]; !failed {
			require.Empty(t, fixes)
			continue
		}
		require.NotContains(t, text, "ip route add 10.", "firewalld filters only IPv6 by reverse path")
		a.sh(strings.Join(fixes, "\n"))
		closed := tryFlows(t, time.Second, private)
		waitFor(t, func() bool { return len(tryFlows(t, 3*time.Second, append(flows, ssh)...)()) == 0 })
		failed, fixes, text = a.findings()
		require.False(t, failed, text)
		require.Empty(t, fixes, text)
		require.NotEmpty(t, closed(), "the commands have opened another port")
		a.sh("iptables -S && ip6tables -S") // they fail if nft has changed their tables
	}
	testNamedNetworks(t, name, a, b)
	if name == "ufw" && !v6 { // a denial must either hold or be named
		const warning = "override a denial for 10.32.0.0/12 in the chain ip filter ufw-user-forward"
		a.sh("ufw route deny from 10.32.0.0/12 to 10.99.0.0/24")
		denied := flow{near, listenAt(t, b.Namespace, lanB, 0)}
		waitFor(t, func() bool {
			wait := tryFlows(t, 2*time.Second, denied)
			return strings.Contains(a.checked(), warning) == (len(wait()) == 0)
		})
		a.sh("ufw route deny from 10.32.0.1 to 10.40.0.0/13")
		_, _, text := a.findings()
		require.Contains(t, text, warning)
	}
	require.Equal(t, strings.Fields(fw.blocks)[map[bool]int{false: 0, true: 1}[v6]], blocked)
}
