package e2e

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

var everyone = overlay.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// tenant is an attached container that sends and receives raw frames.
type tenant struct {
	*lab.Namespace
	rawSocket
	att   api.Attachment
	mac   overlay.MAC
	marks int
}

func (h *host) tenant(name string, r api.AttachRequest) *tenant {
	c := &tenant{Namespace: h.container(name)}
	r.NetNS, r.ID = c.Path(), name
	c.att = h.attach(r)
	c.rawSocket = openRaw(h.t, c.Namespace)
	var err error
	c.mac, err = overlay.ParseMAC(c.att.MAC)
	require.NoError(h.t, err)
	return c
}

func (c *tenant) addr(family int) netip.Addr { return c.att.Addresses[family].Addr() }

func (c *tenant) arp(to overlay.MAC, op byte, sender, target netip.Addr) []byte {
	return slices.Concat(to[:], c.mac[:], []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, op}, c.mac[:], sender.AsSlice(), make([]byte, 6), target.AsSlice(), make([]byte, 18))
}

// discovery returns a neighbour discovery message to all nodes. It has no checksum, so that it changes nothing.
func (c *tenant) discovery(kind, flags byte, target netip.Addr) []byte {
	return slices.Concat([]byte{0x33, 0x33, 0, 0, 0, 1}, c.mac[:], []byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, 24, 58, 255},
		netip.MustParseAddr("fe80::1").AsSlice(), netip.IPv6LinkLocalAllNodes().AsSlice(), []byte{kind, 0, 0, 0, flags, 0, 0, 0}, target.AsSlice())
}

// requireDelivery repeats a frame until it arrives, since frames can be lost or overtake each other.
func (c *tenant) requireDelivery(to *tenant, frame []byte) {
	c.t.Helper()
	waitFor(c.t, func() bool { return c.reaches(to, frame) })
}

// reaches sends a frame, and reports whether it arrives.
func (c *tenant) reaches(to *tenant, frame []byte) bool {
	c.send(frame)
	return c.heard(to, frame)
}

// heard reports whether a frame that was sent has arrived, with any destination address, before a
// later broadcast does.
func (c *tenant) heard(to *tenant, frame []byte) (arrived bool) {
	c.marks++
	mark := append(c.arp(everyone, 1, netip.IPv4Unspecified(), netip.MustParseAddr("192.0.2.1")), byte(c.marks))
	buf := make([]byte, 2048)
	waitFor(c.t, func() bool {
		for c.send(mark); ; {
			n, err := unix.Read(to.fd, buf)
			if err != nil || bytes.Equal(buf[:n], mark) {
				return err == nil
			}
			arrived = arrived || bytes.Equal(buf[6:n], frame[6:])
		}
	})
	return arrived
}

// TestQuietEthernet runs three hosts that each have only one IP family, or both. The first host and the
// third host reach each other only through the second host, which runs the last release.
func TestQuietEthernet(t *testing.T) {
	t.Parallel()
	l := labtest.New(t)
	a, old, c := addHost(t, l, "10.99.0.1"), addHost(t, l, "::"), addHost(t, l, "2001:db8::3")
	for h, ends := range map[*host][2]string{a: {"10.99.0.1/24", "10.99.0.2/24"}, c: {"2001:db8::3/64", "2001:db8::2/64"}} {
		_, err := l.Link(h.Host, old.Host, lab.LinkConfig{A: netip.MustParsePrefix(ends[0]), B: netip.MustParsePrefix(ends[1])})
		require.NoError(t, err)
	}
	old.program = releasedWeaver(t)
	old.args = slices.Delete(old.args, 1, 3) // --host
	var tenants []*tenant
	floating := netip.MustParseAddr("10.47.0.9")
	for i, h := range []*host{old, a, c} {
		h.args = append(h.args, "--mode=bridge", "--name", fmt.Sprint("02::", i+1), "--ipalloc-init", "seed=02::1,02::2,02::3")
		h.start([][]string{nil, {"10.99.0.2"}, {"[2001:db8::2]"}}[i]...)
		var request api.AttachRequest
		if h == c {
			request.AllowAddresses = []netip.Prefix{netip.PrefixFrom(floating, 32)}
		}
		tenants = append(tenants, h.tenant(fmt.Sprint("c", i), request))
	}
	onOld, onA, onC := tenants[0], tenants[1], tenants[2]
	requireTransfer(t, onA.Namespace, onC.Namespace, onC.addr(0))

	// Each attempt has a new sender, because a repeated request is flooded.
	client, senders := a.tenant("client", api.AttachRequest{Router: true}), byte(0)
	for _, tc := range []struct{ target, other *tenant }{{onOld, onC}, {onC, onOld}} {
		waitFor(t, func() bool {
			senders++
			client.mac = overlay.MAC{6, 0, 0, 0, 0, senders}
			sender, target := netip.AddrFrom4([4]byte{10, 46, 0, senders}), tc.target.addr(0)
			tc.target.requireDelivery(client, tc.target.arp(everyone, 1, target, target))
			client.requireDelivery(tc.other, client.arp(everyone, 1, sender, sender))
			request := client.arp(everyone, 1, sender, target)
			client.send(request)
			return client.heard(tc.target, request) && !client.heard(tc.other, request)
		})
	}

	// An address that moves without an announcement is found by the retransmission.
	remove := addAddress(t, onC.Namespace, "ethwe", floating, 12)
	requireTransfer(t, onA.Namespace, onC.Namespace, floating)
	remove()
	addAddress(t, onOld.Namespace, "ethwe", floating, 12)
	requireTransfer(t, client.Namespace, onOld.Namespace, floating)
}

func TestSafeEthernet(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := connected(t)
	a.start("--mode=bridge", "--name", "02::1", "--nickname", "a", "--ipalloc-init", "seed=02::1,02::2", "--ipv6")
	b.args = append(b.args, "--mode=bridge", "--name", "02::2", "--nickname", "b", "--ipalloc-init", "seed=02::1,02::2", "--ipv6", "10.0.0.1")
	daemon := b.start()
	victim, evil := a.tenant("victim", api.AttachRequest{}), b.tenant("evil", api.AttachRequest{})
	router := b.tenant("router", api.AttachRequest{Router: true})
	requireTransfer(t, evil.Namespace, victim.Namespace, victim.addr(0))
	ra := func(c *tenant) []byte { return c.discovery(134, 0, netip.IPv6Unspecified()) }
	claims := func(c *tenant, of *tenant) [][]byte {
		return [][]byte{c.arp(everyone, 2, of.addr(0), of.addr(0)), c.discovery(136, 0x20, of.addr(1))}
	}
	require.False(t, evil.reaches(victim, ra(evil)))
	router.requireDelivery(victim, ra(router))

	// The address guard knows the derived IPv6 range too. A router's claims are only reported.
	for _, frame := range claims(evil, victim) {
		require.False(t, evil.reaches(victim, frame))
	}
	require.GreaterOrEqual(t, b.report().Bridge.GuardDrops, uint64(3))
	for _, frame := range claims(router, victim) {
		router.requireDelivery(victim, frame)
	}
	waitFor(t, func() bool { return len(a.report().Conflicts) == 2 })
	waitFor(t, func() bool {
		status, _, _ := a.weaver("status")
		return strings.Contains(status, fmt.Sprintf("takeover conflict: %s is claimed by both victim on a and router (%s) on b", victim.addr(0), router.mac))
	})

	// The spoof guard takes over the containers that are attached already.
	end(t, daemon, syscall.SIGTERM)
	daemon = b.start("--spoof-guard")
	late := b.tenant("late", api.AttachRequest{})
	for _, c := range []*tenant{evil, late} {
		for family := range 2 {
			requireTransfer(t, c.Namespace, victim.Namespace, victim.addr(family))
		}
		c.heard(victim, ra(c)) // discards earlier frames
		for _, frame := range append(claims(c, victim), ra(c)) {
			require.False(t, c.reaches(victim, frame))
		}
	}
	router.requireDelivery(victim, ra(router))
	router.requireDelivery(victim, rawFrame(everyone, overlay.MAC{6, 1}, "forwarded"))

	announcement := claims(late, late)[0]
	late.requireDelivery(victim, slices.Concat(announcement, []byte("before")))
	require.NoError(t, b.client().Detach(t.Context(), api.DetachRequest{ID: "late", Addresses: late.att.Addresses[:1]}))
	require.False(t, late.reaches(victim, announcement), "the address was removed")

	guarded := func() bool { return b.rules()["overweave-guard-weave prerouting"] > 0 }
	b.nft(func(c *nftables.Conn) { c.FlushRuleset() })
	b.tenant("wakes", api.AttachRequest{})
	waitFor(t, guarded)
	require.False(t, evil.reaches(victim, ra(evil)))

	end(t, daemon, syscall.SIGTERM)
	b.start("--no-ra-guard")
	b.report() // waits until the daemon has started
	require.False(t, guarded())
	requireTransfer(t, evil.Namespace, victim.Namespace, victim.addr(1))
	evil.requireDelivery(victim, ra(evil))
}

// A running workload keeps the guards with which it was attached, until its device is created again.
func TestDefaultGuardsAcrossReleases(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := addHost(t, labtest.New(t), "127.0.0.1")
	h.args = append(h.args, "--mode=bridge", "--no-dns=false")
	released, current := releasedWeaver(t), weaverPath(t)
	var daemon *lab.Cmd
	run := func(program string) {
		if daemon != nil {
			end(t, daemon, syscall.SIGTERM)
		}
		h.program = program
		daemon = h.start()
		h.report() // waits until the daemon has started
	}

	run(released)
	victim := h.tenant("victim", api.AttachRequest{})
	earlier := h.tenant("earlier", api.AttachRequest{})
	h.tenant("db", api.AttachRequest{AllowFrom: "victim"})
	expect := func(guarded bool, c *tenant) {
		t.Helper()
		requireTransfer(t, c.Namespace, victim.Namespace, victim.addr(0))
		c.heard(victim, rawFrame(everyone, c.mac, "")) // discards earlier frames

		foreign := netip.MustParseAddr("10.47.0.9")
		require.Equal(t, !guarded, c.reaches(victim, c.arp(everyone, 2, foreign, foreign)), "a foreign address")
		require.Equal(t, !guarded, c.reaches(victim, c.discovery(134, 0, netip.IPv6Unspecified())), "an advertisement")
	}
	warns := func() bool {
		status, _, _ := h.weaver("status", "problems")
		return strings.Contains(status, "workloads can use each other's addresses")
	}

	run(current)
	later := h.tenant("later", api.AttachRequest{})
	pod := h.tenant("cni:pod", api.AttachRequest{}) // it has a tcx program, or nftables rules
	h.attach(api.AttachRequest{ID: earlier.att.ID, NetNS: earlier.Path()})
	for range 2 {
		expect(false, earlier)
		expect(true, later)
		expect(true, pod)
		run(current)
	}
	require.True(t, warns())

	end(t, daemon, syscall.SIGTERM)
	daemon = nil
	h.nft(func(c *nftables.Conn) { c.FlushRuleset() })
	expect(true, later)

	// The last release removes the guards that it does not know, so a new address is not cut off.
	run(released)
	for _, c := range []*tenant{later, pod} {
		foreign := netip.MustParseAddr("10.47.0.8")
		c.requireDelivery(victim, c.arp(everyone, 2, foreign, foreign))
		expect(false, c)
	}

	run(current)
	for _, id := range []string{"victim", "earlier", "db"} {
		require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: id}))
	}
	victim = h.tenant("new-victim", api.AttachRequest{})
	h.tenant("new-db", api.AttachRequest{AllowFrom: "new-victim"})
	earlier.att = h.attach(api.AttachRequest{ID: "earlier", NetNS: earlier.Path()})
	earlier.rawSocket = openRaw(t, earlier.Namespace)
	expect(true, earlier)
	waitFor(t, func() bool { return !warns() })
}
