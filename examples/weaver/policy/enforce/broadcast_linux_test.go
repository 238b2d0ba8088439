package enforce_test

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/podlab"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestKernelDropsBroadcast sends datagrams to the addresses that a wildcard socket receives besides
// the addresses of its pod. Policies protect the namespace x.
func TestKernelDropsBroadcast(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	addrs := func(n int) []netip.Prefix {
		return []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.32.0.%d/12", n)), netip.MustParsePrefix(fmt.Sprintf("fd00::%d/64", n))}
	}
	node, err := podlab.New(labtest.New(t), "node", addrs(254)...)
	require.NoError(t, err)
	require.NoError(t, node.Do(lists.BridgeNetfilter))
	ns, err := os.Open(node.Path())
	require.NoError(t, err)
	defer ns.Close()
	settings := lists.Config{NetNS: int(ns.Fd())}
	e, stop := start(t, enforce.Config{Filter: lists.NewFilter(settings), Guard: lists.NewGuard(settings)})
	friends := denyAll
	friends.Rules[policy.Ingress] = []policy.Rule{{Peers: []policy.Peer{{Pods: &policy.Selector{}}}}}
	e.Sync(policy.Objects{Policies: []policy.Policy{friends}}, nil)

	var pods []*podlab.Pod
	sockets := map[*podlab.Pod]net.PacketConn{}
	for i, name := range []string{"x/a", "x/friend", "y/stranger", "y/open"} {
		pod, err := node.Pod(name, append(addrs(i+1), netip.MustParsePrefix(fmt.Sprintf("fe80::%d/64", i+1)))...)
		require.NoError(t, err)
		pods, sockets[pod] = append(pods, pod), listenEverywhere(t, pod)
		e.SetPod(policy.Pod{NamespacedName: policytest.Name(name), Addrs: pod.Addrs[:2]})
		require.NoError(t, e.Attach(t.Context(), policy.Endpoint{ID: name, Pod: policytest.Name(name), Addrs: pod.Addrs[:2], Port: pod.Port, MAC: pod.MAC}))
	}
	a, friend, stranger, open := pods[0], pods[1], pods[2], pods[3]

	// received sends a datagram to each address, and returns the addresses whose datagrams a pod receives.
	// It waits until want of them have arrived, and then briefly for any others.
	round := 0
	received := func(from *lab.Namespace, device string, to *podlab.Pod, want int, addrs ...string) (list []string) {
		round++
		for _, addr := range addrs {
			sendDatagram(t, from, device, addr, fmt.Sprint(round, " ", addr))
		}
		for buf := make([]byte, 100); ; {
			wait := 100 * time.Millisecond
			if len(list) < want {
				wait = patience
			}
			require.NoError(t, sockets[to].SetReadDeadline(time.Now().Add(wait)))
			n, _, err := sockets[to].ReadFrom(buf)
			if err != nil {
				return list
			}
			var sentIn int
			var addr string
			if _, err := fmt.Sscan(string(buf[:n]), &sentIn, &addr); err == nil && sentIn == round {
				list = append(list, addr)
			}
		}
	}
	broadcast := []string{"10.47.255.255", "255.255.255.255", "224.0.0.1", "ff02::1"}
	requireProtected := func(pod *podlab.Pod, protected bool) {
		t.Helper()
		n := slices.Index(pods, pod) + 1
		all := slices.Concat(joinedGroups, broadcast, []string{fmt.Sprint("ff02::1:ff00:", n), fmt.Sprint("fe80::", n)})
		want := all
		if protected {
			want = joinedGroups
		}
		require.ElementsMatch(t, want, received(stranger.Namespace, "eth0", pod, len(want), all...), pod.Name())
	}
	// settle returns once the kernel has the rules for the latest changes.
	settle := func() {
		require.NoError(t, e.Attach(t.Context(), policy.Endpoint{ID: "y/open", Pod: policytest.Name("y/open"), Addrs: open.Addrs[:2], Port: open.Port, MAC: open.MAC}))
	}
	requireProtected(a, true)
	requireProtected(open, false)

	e.DeletePolicy(friends.NamespacedName)
	settle()
	requireProtected(a, false)

	deny := policy.ClusterPolicy{Name: "deny", Tier: policy.Admin, Namespaces: policy.Equal(map[string]string{"kubernetes.io/metadata.name": "x"})}
	deny.Rules[policy.Ingress] = []policy.ClusterRule{{Action: policy.ActionDeny, Rule: policy.Rule{Peers: []policy.Peer{{Namespaces: &policy.Selector{}}}}}}
	e.SetClusterPolicies([]policy.ClusterPolicy{deny}, nil)
	settle()
	requireProtected(a, true)
	requireProtected(open, false) // the Deny rule names it only as a peer

	e.SetClusterPolicies(nil, nil)
	e.SetPolicy(friends)
	settle()
	require.Empty(t, e.Status().Faults)
	require.Zero(t, e.Status().Repairs)
	stop()
	nfttest.Reload(t, node.Namespace)
	requireProtected(a, true)
	requireProtected(open, false)
	require.ElementsMatch(t, broadcast, received(node.Namespace, podlab.Bridge, a, len(broadcast), broadcast...), "a node reaches its own pods")

	// These pods have not talked before, so they need ARP and neighbour discovery. The host rewrites
	// the destination MAC address of the datagram for the Service.
	nfttest.Run(t, node.Namespace, "table ip services { chain c { type nat hook prerouting priority -100; ip daddr 10.32.0.254 dnat to 10.32.0.1; }; }")
	require.NoError(t, node.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
	unicast := []string{"10.32.0.1", "fd00::1", "10.32.0.254"}
	require.ElementsMatch(t, unicast, received(friend.Namespace, "eth0", a, len(unicast), unicast...))
}

const wildcardPort = 5000

var joinedGroups = []string{"239.1.1.1", "224.0.0.251", "ff02::fb"}

// socketOn returns a UDP socket that is bound to a device in a namespace, and the device's IPv6 addresses.
func socketOn(t *testing.T, ns *lab.Namespace, device string, family int) (fd int, own []netlink.Addr) {
	require.NoError(t, ns.Do(func() error {
		link, err := netlink.LinkByName(device)
		if err != nil {
			return err
		}
		if own, err = netlink.AddrList(link, unix.AF_INET6); err != nil {
			return err
		}
		fd, err = unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		return err
	}))
	require.NoError(t, unix.BindToDevice(fd, device))
	return fd, own
}

// listenEverywhere returns a dual-stack wildcard socket that has joined joinedGroups.
func listenEverywhere(t *testing.T, pod *podlab.Pod) net.PacketConn {
	fd, own := socketOn(t, pod.Namespace, "eth0", unix.AF_INET6)
	file := os.NewFile(uintptr(fd), "wildcard")
	defer file.Close()
	require.NoError(t, unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MULTICAST_ALL, 1)) // the default of IPv4 sockets
	require.NoError(t, unix.Bind(fd, &unix.SockaddrInet6{Port: wildcardPort}))
	for _, text := range joinedGroups {
		if group, index := netip.MustParseAddr(text), own[0].LinkIndex; group.Is4() {
			require.NoError(t, unix.SetsockoptIPMreqn(fd, unix.IPPROTO_IP, unix.IP_ADD_MEMBERSHIP, &unix.IPMreqn{Multiaddr: group.As4(), Ifindex: int32(index)}))
		} else {
			require.NoError(t, unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP, &unix.IPv6Mreq{Multiaddr: group.As16(), Interface: uint32(index)}))
		}
	}
	conn, err := net.FilePacketConn(file)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// sendDatagram sends via a device. An IPv6 datagram gets the device's global address as its source,
// because the guard drops unicast from link-local addresses.
func sendDatagram(t *testing.T, from *lab.Namespace, device, to, text string) {
	addr := netip.MustParseAddr(to)
	if addr.Is4() {
		fd, _ := socketOn(t, from, device, unix.AF_INET)
		defer unix.Close(fd)
		require.NoError(t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BROADCAST, 1))
		require.NoError(t, unix.Sendto(fd, []byte(text), 0, &unix.SockaddrInet4{Addr: addr.As4(), Port: wildcardPort}))
		return
	}
	fd, own := socketOn(t, from, device, unix.AF_INET6)
	defer unix.Close(fd)
	global := own[slices.IndexFunc(own, func(a netlink.Addr) bool { return a.IP.IsGlobalUnicast() })]
	require.NoError(t, unix.Bind(fd, &unix.SockaddrInet6{Addr: [16]byte(global.IP)}))
	require.NoError(t, unix.Sendto(fd, []byte(text), 0, &unix.SockaddrInet6{Addr: addr.As16(), Port: wildcardPort}))
}
