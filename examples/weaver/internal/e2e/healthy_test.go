package e2e

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
)

// refuseInbound makes the host reject connections to its peer port, as a NAT gateway does.
func (h *host) refuseInbound() {
	h.nft(func(c *nftables.Conn) {
		table := c.AddTable(&nftables.Table{Name: "test", Family: nftables.TableFamilyIPv4})
		chain := c.AddChain(&nftables.Chain{
			Name: "input", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter,
		})
		c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.BigEndian.PutUint16(6783)},
			&expr.Reject{Type: unix.NFT_REJECT_TCP_RST},
		}})
	})
}

// TestCheckHealthySetups is the counterpart of the tables of faults: in each supported setup, check
// must report neither a failure nor a warning on any of the three hosts.
func TestCheckHealthySetups(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	addresses := []string{"10.99.0.1", "10.99.0.2", "10.99.0.3"}
	first := addresses[:1]
	for _, tt := range []struct {
		name       string
		peers      []string
		flags      []string
		outbound   bool // the second and third host can only dial out
		containers bool
		restart    bool
	}{
		{name: "before the first container", peers: first, flags: []string{"--password", randomPassword}},
		{name: "same peer list on all hosts", peers: addresses, containers: true},
		{name: "hosts that can only dial out", peers: first, outbound: true, containers: true},
		{name: "peer list with hosts that can only dial out", peers: addresses, outbound: true},
		{name: "no discovery", peers: first, flags: []string{"--no-discovery"}, containers: true},
		{name: "no address allocation", peers: first, flags: []string{"--ipalloc-range="}},
		{name: "seeded ring", peers: first, flags: []string{"--ipalloc-init", "seed=0a::1,0a::2"}},
		{name: "protocol of Weave Net", peers: first, flags: []string{"--overlays", "sleeve"}},
		{name: "after a restart", peers: addresses, containers: true, restart: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := labtest.New(t)
			sw, err := l.Switch("lan")
			require.NoError(t, err)
			var hosts []*host
			var daemon *lab.Cmd
			for i, address := range addresses {
				h := addHost(t, l, address)
				join(t, sw, h)
				if tt.outbound && i > 0 {
					h.refuseInbound()
				}
				h.args = slices.Concat(h.args, []string{"--mode", "bridge", "--name", "0a::" + address[len(address)-1:]}, tt.flags, tt.peers)
				daemon = h.start()
				hosts = append(hosts, h)
			}
			if tt.containers {
				for _, h := range hosts {
					h.attach(api.AttachRequest{NetNS: h.container("c" + h.Name()).Path()})
				}
			}
			if tt.restart {
				end(t, daemon, syscall.SIGTERM)
				hosts[2].start()
			}
			if tt.outbound { // the failed attempt is what must not count as a fault
				waitFor(t, func() bool {
					return slices.ContainsFunc(slices.Concat(hosts[1].report().Router.Targets, hosts[2].report().Router.Targets),
						func(target mesh.TargetStatus) bool { return strings.Contains(target.Reason, "refused") })
				})
			}
			var got string
			defer func() { t.Log(got) }()
			for _, h := range hosts {
				waitFor(t, func() bool { return len(h.report().Router.Peers) == len(hosts) })
				waitFor(t, func() bool { got = h.checked(); return got == "" })
			}
		})
	}
}

// TestKernelCheck checks that Open vSwitch is found whether it is a module or built in.
func TestKernelCheck(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	h := newServer(t)
	h.start()
	out, errs, _ := h.weaver("check")
	require.Contains(t, out, "has Open vSwitch", errs)
}

// TestTraceHealthy traces to containers that the first host knows only by a short name, by a name
// that was added later, or not at all. None of the traces may report a drop.
func TestTraceHealthy(t *testing.T) {
	t.Parallel()
	a, b := pair(t)
	for name, h := range map[string]*host{"0a::1": a, "0a::2": b} {
		h.serveDNS()
		h.start("--name", name, "--mode", "bridge", "--ipalloc-init", "consensus=2", "10.99.0.1")
	}
	a.attach(api.AttachRequest{NetNS: a.container("c1").Path(), ID: "c1"})
	c2 := b.container("c2")
	unknown := netip.MustParsePrefix("10.33.3.3/12")
	declared := []netip.Prefix{netip.PrefixFrom(unknown.Addr(), 32)}
	addr := b.attach(api.AttachRequest{NetNS: c2.Path(), ID: "c2", Names: []string{"db.weave.local."}, AllowAddresses: declared}).Addresses[0].Addr()
	_, errs, code := b.weaver("dns-add", addr.String(), "--name", "alias")
	require.Zero(t, code, errs)
	at(t, c2, "ethwe", func(link netlink.Link) error {
		return netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: unknown.Addr().AsSlice(), Mask: net.CIDRMask(unknown.Bits(), 32)}})
	})
	waitFor(t, func() bool { return len(a.names()) == 2 })
	for _, to := range []string{"db", "DB.weave.local", "alias", unknown.Addr().String()} {
		var out string
		waitFor(t, func() bool { out, errs, code = a.weaver("trace", "c1", to); return code == 0 || errs != "" })
		require.Contains(t, out, "answered after", errs)
		require.NotContains(t, out, "DROPPED")
	}
}
