package gate

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/packet/netmac"
)

var bothRanges = []netip.Prefix{allNetworks, netip.MustParsePrefix("fd00::/48")}

// sendsAs reports whether workload a reaches b from an address.
func (r *rig) sendsAs(addr netip.Addr) bool {
	f := r.flow(r.a, r.b, allowedPort)
	if addr.Is6() {
		f = f.overIPv6()
	}
	f.from = netip.AddrPortFrom(addr, f.from.Port())
	return f.request()
}

func (r *rig) advertises() bool {
	const routerAdvertisement = 134
	return r.passes(r.a, r.b, icmpv6(netip.MustParseAddr("fe80::1"), r.b.addr6, routerAdvertisement, 255))
}

// requireDefaultGuards also requires that the dropped frames are counted.
func (r *rig) requireDefaultGuards() {
	r.t.Helper()
	before := r.keeper.GuardDrops()
	for _, allowed := range []netip.Addr{r.a.addr4, r.a.addr6, netip.MustParseAddr("192.0.2.1")} {
		require.True(r.t, r.sendsAs(allowed), allowed)
	}
	require.False(r.t, r.sendsAs(r.host.addr4))
	require.False(r.t, r.sendsAs(r.host.addr6))
	require.False(r.t, r.advertises())
	require.EqualValues(r.t, 3, r.keeper.GuardDrops()-before)
	require.NoError(r.t, r.keeper.Unguarded())
}

func hasGuardTable(t *testing.T) bool {
	chains, err := nft.NewTable(nftables.TableFamilyBridge, nftchecks.GuardTable(bridgeName), 0).Chains()
	require.NoError(t, err)
	return len(chains) > 0
}

func TestDefaultGuards(t *testing.T) {
	if !runsHere(t) {
		return
	}
	for _, test := range []struct {
		name         string
		config       Config
		tcx, inTable bool
	}{
		{name: "filter"},
		{name: "tcx", tcx: true},
		{name: "no backstop", config: Config{NoBackstop: true}, inTable: true},
		{name: "no netfilter", config: Config{Bypassed: errors.ErrUnsupported}},
	} {
		t.Run(test.name, func(t *testing.T) {
			test.config.AddressRanges = bothRanges
			r := newRig(t, test.config)

			// Without tcx, a port that must leave room for an ingress qdisc depends on the table.
			r.a.IngressQdisc = test.tcx
			r.set(r.a)
			r.requireDefaultGuards()
			require.Equal(t, test.inTable || (test.tcx && !tchook.HasTCX()), hasGuardTable(t))

			test.config.Ports = []Port{r.a.Port, r.b.Port}
			r.open(test.config)
			require.False(t, r.sendsAs(r.host.addr4), "before the first repair")
			r.filter(r.a)
			r.requireDefaultGuards()

			r.a.AllowAddresses = []netip.Prefix{netip.MustParsePrefix("10.32.0.96/29")}
			r.set(r.a)
			require.True(t, r.sendsAs(r.host.addr4))
			require.False(t, r.sendsAs(r.b.addr4))

			r.keeper.SetAddressRanges(bothRanges[:1])
			r.filter(r.a)
			require.True(t, r.sendsAs(r.host.addr6))

			r.a.NoDefaultGuards = true
			r.set(r.a)
			require.True(t, r.sendsAs(r.b.addr4))
			require.True(t, r.advertises())
		})
	}
}

func TestDefaultGuardsFallBackToTable(t *testing.T) {
	if !runsHere(t) {
		return
	}
	config := Config{AddressRanges: bothRanges}
	r := newRig(t, config)

	// On a kernel with tcx, a gap is hard to cause. TestDefaultGuards has a real gap on other kernels.
	require.NoError(t, r.keeper.Unfilter(r.a.Name, r.a.index))
	r.keeper.mu.Lock()
	require.NoError(t, r.keeper.setUnfiltered(r.a.Name, true))
	r.keeper.mu.Unlock()
	r.requireDefaultGuards()

	config.Ports = []Port{r.a.Port, r.b.Port}
	r.open(config)
	r.requireDefaultGuards()

	r.filter(r.a)
	require.False(t, hasGuardTable(t), "the port has its filter again")
	r.requireDefaultGuards()
}

func TestMissingDefaultGuardsAreReported(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{AddressRanges: bothRanges, NoBackstop: true, Bypassed: errors.ErrUnsupported})
	require.True(t, r.sendsAs(r.host.addr4))
	require.ErrorIs(t, r.keeper.Unguarded(), errors.ErrUnsupported)
}

// The isolation drops the broadcasts of other networks all the time, which is no sign of an attack.
func TestOnlyGuardsCountDrops(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{AddressRanges: bothRanges, Networks: allNetworks})
	member := r.attachMember("member", 3)
	member.Addresses = []netip.Prefix{netip.PrefixFrom(netmac.Addr(member.MAC), shop.Bits())}
	r.set(member)
	for _, tcx := range []bool{false, true} {
		r.a.IngressQdisc = tcx
		r.set(r.a)

		// Without the table, the frames reach the filters of the receiving ports.
		_, err := nft.NewTable(nftables.TableFamilyBridge, netmac.Table(bridgeName), 0).Remove()
		require.NoError(t, err)
		require.False(t, r.asksForLease(member, r.a))
		require.False(t, r.asksForLease(r.a, member))

		outsider := *r.a
		outsider.MAC = member.MAC
		require.False(t, r.asksForLease(&outsider, member))
		require.Zero(t, r.keeper.GuardDrops())
	}
}
