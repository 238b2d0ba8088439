package gate

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/bridgenf"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// TestLists shares one rig among several checks, because writing the tables is the expensive part.
func TestLists(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		server := r.attach(newEndpoint("server", 3))
		s.restrict(r.a, both)
		s.restrict(server, inbound)

		testNewConnections(t, r)
		testDeniedFloodedPacketOpensNothing(t, r)
		testServerIsNoClient(t, r, server)
		testOnlyOwnTrafficArrives(t, r, server)
		testOnlyJudgedSourcesLeave(t, r, s.cfg.Kind)
		if s.cfg.Kind == AccessRules {
			testLinkMessagesStayOnLink(t, r)
			testTrackedFrameToHostPortIsJudged(t, r)
		}
		testLabelStaysOnBridge(t, r, s)

		testRemovedPeerLosesAccess(t, r, s)
		testStagedChangeIsWritten(t, r, s)
		testLiftedRestrictionOpensPort(t, r, s)
	})
}

func testNewConnections(t *testing.T, r *rig) {
	for _, ends := range [][2]*endpoint{{r.a, r.b}, {r.b, r.a}} {
		for port, want := range map[uint16]bool{allowedPort: true, deniedPort: false} {
			f := r.flow(ends[0], ends[1], port)
			for _, f := range []flow{f, f.overIPv6()} {
				require.Equal(t, want, f.request(), "%s to %s", f.from, f.to)
				require.Equal(t, want, f.response(), "%s to %s", f.to, f.from)
			}
		}
	}
}

// br_netfilter confirms the conntrack entry of a frame that the host gets a copy of, before the
// forward hook has judged the frame.
func testDeniedFloodedPacketOpensNothing(t *testing.T, r *rig) {
	for client, server := range map[*endpoint]*endpoint{r.a: r.b, r.b: r.a} {
		for _, mac := range []net.HardwareAddr{broadcastMAC, server.portMAC} {
			f := r.flow(client, server, deniedPort)
			require.False(t, r.passesVia(f.client, f.server, mac, udp(f.from, f.to)))
			require.False(t, f.response(), "after a frame from %s to %s", f.client.Name, mac)
		}
	}
}

// Conntrack takes the sender of the first packet that it sees for the client.
func testServerIsNoClient(t *testing.T, r *rig, server *endpoint) {
	f := r.flow(r.b, server, deniedPort)
	require.False(t, r.passes(server, r.b, tcp(f.to, f.from, ack)))
	require.True(t, r.passes(server, r.b, tcp(f.to, f.from, syn)), "it may open connections")
}

func testOnlyOwnTrafficArrives(t *testing.T, r *rig, server *endpoint) {
	from := r.flow(r.b, server, allowedPort).from

	require.True(t, r.passesVia(r.b, server, broadcastMAC, arpRequest(r.b, server)))
	require.True(t, r.passes(r.b, server, icmpv6(r.b.addr6, server.addr6, neighbourSolicitation, 255)))

	require.False(t, r.passes(r.b, server, udp(from, netip.MustParseAddrPort("10.32.0.255:80"))), "broadcast")
	require.False(t, r.passes(r.b, server, udp(from, netip.MustParseAddrPort("10.32.0.9:80"))), "another address")
	require.False(t, r.passes(r.b, server, []byte("\x88\xb5another protocol")))
}

func testOnlyJudgedSourcesLeave(t *testing.T, r *rig, kind Kind) {
	forged := r.flow(r.a, r.b, allowedPort)
	forged.from = netip.MustParseAddrPort("10.32.0.9:40000")
	require.False(t, forged.request())

	// The lists know no link-local addresses.
	local, peer := netip.MustParseAddr("fe80::1"), netip.MustParseAddr("fe80::2")
	const echoRequest = 128
	require.True(t, r.passes(r.a, r.b, icmpv6(local, peer, neighbourSolicitation, 255)))
	require.Equal(t, kind == Policies, r.passes(r.a, r.b, icmpv6(local, peer, echoRequest, 64)))
}

func TestAddressWithoutSubjectIsCutOff(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		s.restrict(r.a, both)
		r.a.addr4 = netip.MustParseAddr("10.32.0.9")
		r.a.Addresses = append(r.a.Addresses, netip.PrefixFrom(r.a.addr4, 24))
		r.set(r.a)

		require.False(t, r.flow(r.a, r.b, deniedPort).request())
		require.False(t, r.flow(r.b, r.a, deniedPort).request())
		require.False(t, r.hostReaches(r.a, deniedPort))

		s.mu.Lock()
		s.Stage(Change{Update: acl.Update{AddedSubjects: r.a.subjects(both)[:2]}})
		s.mu.Unlock()
		r.set(r.a)
		require.True(t, r.flow(r.a, r.b, allowedPort).request())
		require.True(t, r.flow(r.b, r.a, allowedPort).request())
	})
}

func TestAccessRulesJudgeConnectionsWithHost(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	resolver := netip.MustParseAddr("10.32.0.53")
	r.addHostAddress(resolver)
	s := r.addSource(AccessRules)
	s.rules.AddedResolvers = []netip.Addr{resolver}
	s.restrict(r.a, both)

	require.True(t, r.hostReaches(r.a, allowedPort))
	require.False(t, r.hostReaches(r.a, deniedPort))
	require.True(t, r.reachesHost(r.a, r.host.addr4, allowedPort))
	require.False(t, r.reachesHost(r.a, r.host.addr4, deniedPort))

	require.True(t, r.reachesHost(r.a, resolver, dnsPort))
	require.False(t, r.reachesHost(r.a, resolver, deniedPort))
	require.False(t, r.reachesHost(r.a, r.host.addr4, dnsPort))

	s.apply(Change{RemovedResolvers: []netip.Addr{resolver}})
	require.False(t, r.reachesHost(r.a, resolver, dnsPort))

	s.requireReviewOfHost(true)
}

func TestOnlyListWithRefuseGetsRefusals(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	s := r.addSource(AccessRules)
	if !s.canLog() {
		t.Skip("the kernel lacks NFLOG")
	}
	s.restrict(r.a, outbound)
	refusing := r.b.subjects(outbound)[0]
	refusing.Refuse = true
	s.apply(Change{Update: acl.Update{AddedSubjects: []acl.Subject{refusing}}, Ports: map[string]PortChange{"b": {Restriction: outbound}}})

	log, err := nftacl.OpenLog(s.cfg.LogGroup, 0)
	require.NoError(t, err)
	defer log.Close()
	var refused []netip.Addr
	log.PortOf = func(addr netip.Addr) (string, net.HardwareAddr) {
		refused = append(refused, addr)
		return s.senderWith(addr)
	}

	// A refusal follows its denial in the log, so the third denial ends the first two exchanges.
	senders := []*endpoint{r.a, r.b, r.b}
	for _, from := range senders {
		require.False(t, r.reachesHost(from, r.host.addr4, deniedPort))
	}
	for range senders {
		_, err := log.Read()
		require.NoError(t, err)
	}
	require.Equal(t, []netip.Addr{r.b.addr4}, refused)
}

func TestOnlyClusterPoliciesJudgeConnectionsWithHost(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	s := r.addSource(Policies)
	s.restrict(r.a, both)
	require.True(t, r.hostReaches(r.a, deniedPort))
	require.True(t, r.reachesHost(r.a, r.host.addr4, deniedPort))

	toNode := acl.Subject{Addr: r.a.addr4, Direction: acl.Egress, Chain: egressChain, ToNode: true}
	s.apply(Change{Update: acl.Update{AddedSubjects: []acl.Subject{toNode}}})
	require.True(t, r.reachesHost(r.a, r.host.addr4, allowedPort))
	require.False(t, r.reachesHost(r.a, r.host.addr4, deniedPort))

	s.requireReviewOfHost(false)
}

// requireReviewOfHost checks whether a review judges the connections that the host has opened.
func (s *testSource) requireReviewOfHost(want bool) {
	judged := false
	_, err := s.Review(func(f Flow) Fate {
		judged = judged || f.Source == s.rig.host.addr4
		return Keep
	})
	require.NoError(s.rig.t, err)
	require.Equal(s.rig.t, want, judged)
}

// A gateway would forward such a packet like any other, so it would be a way around the list.
func testLinkMessagesStayOnLink(t *testing.T, r *rig) {
	solicit := func(to netip.Addr, hopLimit byte) bool {
		return r.passes(r.a, r.b, icmpv6(r.a.addr6, to, neighbourSolicitation, hopLimit))
	}
	require.True(t, solicit(r.b.addr6, 255))
	require.False(t, solicit(r.b.addr6, 64))
	require.False(t, solicit(netip.MustParseAddr("2001:db8::1"), 255))

	report := func(to string, ttl byte) bool {
		message := []byte{0x22, 0, 0, 0, 0, 0, 0, 0}
		return r.passes(r.a, r.b, ipPacket(r.a.addr4, netip.MustParseAddr(to), unix.IPPROTO_IGMP, ttl, message))
	}
	require.False(t, report("224.0.0.22", 2))
	require.False(t, report("192.0.2.1", 1))
	require.True(t, report("224.0.0.22", 1))
}

// Only the frames that conntrack ignores are left to the host's IP stack to judge.
func testTrackedFrameToHostPortIsJudged(t *testing.T, r *rig) {
	host := r.attach(newEndpoint(netmac.HostPortPrefix, 5))

	require.True(t, r.flow(r.a, host, allowedPort).request())
	require.False(t, r.flow(r.a, host, deniedPort).request())
}

// A label that left the bridge would count as a proof wherever the frame arrives next.
func testLabelStaysOnBridge(t *testing.T, r *rig, s *testSource) {
	require.NoError(t, nft.NewTable(bridgeTable, "observer", 0).Create(func(b *nft.Batch) {
		b.BaseChain("last", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, lastPriority+1)
		b.Rule("last", hasPriority(s.checked(s.cfg.Kind.bit())), nft.Drop())
	}))

	f := r.flow(r.b, r.a, allowedPort)
	require.True(t, f.request())
	require.True(t, f.response())
}

func testRemovedPeerLosesAccess(t *testing.T, r *rig, s *testSource) {
	const class = 7
	entries := []acl.Entry{{Chain: egressChain, Class: class, Ports: acl.AllPorts}}
	s.apply(Change{Update: acl.Update{AddedEntries: entries}})
	reaches := func() bool { return r.flow(r.a, r.b, deniedPort).request() }

	members := []acl.Member{{Addr: r.b.addr4, Grouping: ByName, Class: class}}
	s.apply(Change{Update: acl.Update{AddedMembers: members}})
	require.True(t, reaches())
	s.apply(Change{Update: acl.Update{RemovedMembers: members}})
	require.False(t, reaches())

	// The second change undoes the first within one transaction.
	s.mu.Lock()
	s.Stage(Change{Update: acl.Update{AddedMembers: members}})
	s.mu.Unlock()
	s.apply(Change{Update: acl.Update{RemovedMembers: members}})
	require.False(t, reaches())
	require.Zero(t, s.lapses, "the table was never damaged")

	if s.cfg.Kind == AccessRules {
		answers := []Answer{{Subject: r.a.addr4, Peer: r.b.addr4, Class: class}}
		s.apply(Change{AddedAnswers: answers})
		require.True(t, reaches())
		s.apply(Change{RemovedAnswers: answers})
		require.False(t, reaches())
	}
}

func testLiftedRestrictionOpensPort(t *testing.T, r *rig, s *testSource) {
	s.apply(Change{Update: acl.Update{RemovedSubjects: r.a.subjects(both)}, Ports: map[string]PortChange{"a": {}}})
	require.True(t, r.flow(r.a, r.b, deniedPort).request())
	require.False(t, r.flow(r.b, r.a, deniedPort).request(), "the list of b stays")
}

func testStagedChangeIsWritten(t *testing.T, r *rig, s *testSource) {
	open := r.attach(newEndpoint("open", 4))

	s.mu.Lock()
	s.Stage(Change{Update: acl.Update{AddedSubjects: r.b.subjects(outbound)}, Ports: map[string]PortChange{"b": {Restriction: outbound}}})
	s.mu.Unlock()
	require.True(t, r.flow(r.b, open, deniedPort).request())

	r.repair()
	require.False(t, r.flow(r.b, open, deniedPort).request())
}

// A frame to a link-local group skips the bridge's prerouting hook, and a policy's port may have no seal.
func TestLinkLocalGroupIsNoWayToHost(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{NoBackstop: true})
	r.addSource(Policies).restrict(r.a, outbound)

	for e, want := range map[*endpoint]bool{r.a: false, r.b: true} {
		to := netip.MustParseAddrPort("255.255.255.255:81")
		fd := r.hostSocket(to)
		group := net.HardwareAddr{0x01, 0x80, 0xc2, 0, 0, 0x03}
		forged := netip.MustParseAddrPort("10.32.0.9:40000")
		r.write(e, slices.Concat(group, e.MAC, udp(forged, to)))

		_, err := unix.Read(fd, make([]byte, 1))
		require.NoError(t, unix.Close(fd))
		require.Equal(t, want, err == nil, e.Name)
	}
}

func TestBridgeFiltersWhileAnySourceHasLists(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	access, policies := r.addSource(AccessRules), r.addSource(Policies)
	filters := func() bool { return ruleset.CallsIPHooks(bridgeName, false) && ruleset.CallsIPHooks(bridgeName, true) }
	lift := func(s *testSource) {
		s.rules.AddedSubjects = nil
		s.restrict(r.a, Restriction{})

		// The other source's task could hide a fault by turning the options on again.
		_, err := s.repairFiltering(t.Context())
		require.NoError(t, err)
	}
	policies.restrict(r.a, outbound)
	access.restrict(r.a, outbound)

	lift(access)
	require.True(t, filters())

	require.NoError(t, bridgenf.Set(bridgeName, bridgenf.Options{}))
	require.False(t, r.flow(r.a, r.b, deniedPort).request())
	r.repair()
	require.True(t, r.flow(r.a, r.b, allowedPort).request())

	// The port must stop needing the rules before they go, or it would lose packets in between.
	policies.cfg.Rules = func() Change {
		chains, err := nft.NewTable(bridgeTable, policyTable, 0).Chains()
		require.NoError(t, err)
		require.Empty(t, chains)
		require.False(t, tchook.AnySealed([]string{"a"}))
		return policies.rules
	}
	lift(policies)
	require.False(t, filters())
}
