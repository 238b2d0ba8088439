package tunnelguard_test

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const divertedPort = 9001

// encrypt makes both hosts use an association for UDP in one direction. It covers all ports, so
// that the second datagram of a probe cannot overtake the first.
func encrypt(from, to host, reqID int) {
	src, dst := net.IP(from.addr.AsSlice()), net.IP(to.addr.AsSlice())
	state := &netlink.XfrmState{
		Src: src, Dst: dst, Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT, Spi: reqID, Reqid: reqID,
		Aead: &netlink.XfrmStateAlgo{Name: "rfc4106(gcm(aes))", Key: make([]byte, 20), ICVLen: 128},
	}
	policy := &netlink.XfrmPolicy{
		Src: netlink.NewIPNet(src), Dst: netlink.NewIPNet(dst), Proto: syscall.IPPROTO_UDP,
		Tmpls: []netlink.XfrmPolicyTmpl{{Src: src, Dst: dst, Proto: state.Proto, Mode: state.Mode, Reqid: reqID}},
	}

	for h, dir := range map[host]netlink.Dir{from: netlink.XFRM_DIR_OUT, to: netlink.XFRM_DIR_IN} {
		require.NoError(h.t, h.Do(func() error { return netlink.XfrmStateAdd(state) }))

		policy.Dir = dir
		require.NoError(h.t, h.Do(func() error { return netlink.XfrmPolicyUpdate(policy) }))
	}
}

// redirect makes a host send the packets for guardedPort to its own divertedPort.
func (h host) redirect(hook *nftables.ChainHook) {
	require.NoError(h.t, h.Do(func() error {
		return nft.NewTable(nftables.TableFamilyINet, "other", 0).Replace(func(b *nft.Batch) {
			b.BaseChain("nat", nftables.ChainTypeNAT, hook, *nftables.ChainPriorityNATDest)
			b.Rule("nat", nft.Protocol.Is(syscall.IPPROTO_UDP), nft.DestinationPort.Is16(guardedPort), nft.Expr{
				&expr.Immediate{Register: 1, Data: binary.BigEndian.AppendUint16(nil, divertedPort)},
				&expr.Redir{RegisterProtoMin: 1},
			})
		})
	}))
}

func TestOnlyOurAssociationsCount(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP) {
		return
	}
	forFamilies(t, func(t *testing.T, guarded, peer host, _ tunnelguard.Rules) {
		const anotherVPN = 1000
		encrypt(guarded, peer, anotherVPN)
		encrypt(peer, guarded, anotherVPN)
		_, err := guarded.send(peer, guardedPort)
		require.ErrorIs(t, err, syscall.EPERM)
		require.False(t, peer.reaches(guarded, guardedPort))

		encrypt(peer, guarded, tunnelguard.FirstReqID)
		encrypt(guarded, peer, tunnelguard.LastReqID)
		_, err = guarded.send(peer, guardedPort)
		require.NoError(t, err)
		require.True(t, peer.reaches(guarded, guardedPort))
	})
}

func TestPacketDivertedBeforeEncryption(t *testing.T) {
	forFamilies(t, func(t *testing.T, guarded, peer host, _ tunnelguard.Rules) {
		guarded.redirect(nftables.ChainHookOutput)
		_, err := guarded.send(peer, guardedPort)
		require.ErrorIs(t, err, syscall.EPERM)
	})
}

func TestPacketDivertedAfterDecryption(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP) {
		return
	}
	forFamilies(t, func(t *testing.T, guarded, peer host, _ tunnelguard.Rules) {
		encrypt(peer, guarded, tunnelguard.FirstReqID)
		guarded.redirect(nftables.ChainHookPrerouting)
		socket, err := guarded.ListenPacket("udp", netip.AddrPortFrom(guarded.addr, divertedPort).String())
		require.NoError(t, err)
		defer socket.Close()
		peer.probe(guarded, guardedPort)
		require.ErrorIs(t, poll(t, socket.(syscall.Conn)), syscall.EAGAIN)
	})
}

// forwardTo makes a host route the packets for guardedPort to divertedPort of another address.
func (h host) forwardTo(addr netip.Addr) {
	ip := nft.IPOf(addr)
	require.NoError(h.t, h.Do(func() error {
		errTable := nft.NewTable(nftables.TableFamilyINet, "other", 0).Replace(func(b *nft.Batch) {
			b.BaseChain("nat", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest)
			b.Rule("nat", ip.Only(), nft.Protocol.Is(syscall.IPPROTO_UDP), nft.DestinationPort.Is16(guardedPort), nft.Expr{
				&expr.Immediate{Register: 1, Data: addr.AsSlice()},
				&expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, divertedPort)},
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(ip.Family), RegAddrMin: 1, RegProtoMin: 2},
			})
		})
		return errors.Join(errTable,
			os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0),
			os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding", []byte("1"), 0),
		)
	}))
}

// acceptForwarded lets a host forward what an association from encrypt has decrypted.
func acceptForwarded(from, to host, reqID int) {
	src, dst := net.IP(from.addr.AsSlice()), net.IP(to.addr.AsSlice())
	policy := &netlink.XfrmPolicy{
		Src: netlink.NewIPNet(src), Dst: &net.IPNet{IP: make(net.IP, len(dst)), Mask: make(net.IPMask, len(dst))}, Dir: netlink.XFRM_DIR_FWD,
		Tmpls: []netlink.XfrmPolicyTmpl{{Src: src, Dst: dst, Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT, Reqid: reqID}},
	}
	require.NoError(to.t, to.Do(func() error { return netlink.XfrmPolicyAdd(policy) }))
}

// unguard removes the guard, so that a test can show that nothing else had stopped its packet.
func (h host) unguard() {
	require.NoError(h.t, h.Do(func() error {
		_, err := nft.NewTable(nftables.TableFamilyINet, table, 0).Remove()
		return err
	}))
}

// elsewhere returns a subnet of the same IP version as a host's address, but on another link.
func (h host) elsewhere() netip.Prefix {
	if h.addr.Is4() {
		return netip.MustParsePrefix("198.51.100.1/24")
	}
	return netip.MustParsePrefix("3fff::1/24")
}

func TestPacketDivertedToAnotherHost(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP) {
		return
	}
	forFamilies(t, func(t *testing.T, guarded, peer host, _ tunnelguard.Rules) {
		near := guarded.elsewhere()
		far := netip.PrefixFrom(near.Addr().Next(), near.Bits())
		third, err := guarded.lab.Host("third")
		require.NoError(t, err)
		_, err = guarded.lab.Link(guarded.Host, third, lab.LinkConfig{A: near, B: far})
		require.NoError(t, err)

		encrypt(peer, guarded, tunnelguard.FirstReqID)
		acceptForwarded(peer, guarded, tunnelguard.FirstReqID)
		guarded.forwardTo(far.Addr())

		socket, err := third.ListenPacket("udp", netip.AddrPortFrom(far.Addr(), divertedPort).String())
		require.NoError(t, err)
		defer socket.Close()
		arrives := func() bool {
			peer.probe(guarded, guardedPort)
			guarded.probe(host{Host: third, addr: far.Addr()}, otherPort) // follows a forwarded packet
			return poll(t, socket.(syscall.Conn)) == nil
		}

		require.False(t, arrives())
		guarded.unguard()
		require.True(t, arrives())
	})
}

func TestNoErrorQuotesDivertedPacket(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP) {
		return
	}

	// The kernel reports only one routing error a second, so each case has its own hosts.
	for _, hasGuard := range []bool{true, false} {
		forFamilies(t, func(t *testing.T, guarded, peer host, _ tunnelguard.Rules) {
			if !hasGuard {
				guarded.unguard()
			}

			unreachable := guarded.elsewhere().Addr()
			require.NoError(t, guarded.Do(func() error {
				return errors.Join(
					netlink.RouteAdd(&netlink.Route{Dst: netlink.NewIPNet(unreachable.AsSlice()), Type: syscall.RTN_PROHIBIT}),
					os.WriteFile("/proc/sys/net/ipv4/icmp_ratelimit", []byte("0"), 0), // the probe needs a second error
				)
			}))
			encrypt(peer, guarded, tunnelguard.FirstReqID)
			acceptForwarded(peer, guarded, tunnelguard.FirstReqID)
			guarded.forwardTo(unreachable)

			err := poll(t, peer.probe(guarded, guardedPort).(syscall.Conn))
			require.Equal(t, hasGuard, errors.Is(err, syscall.EAGAIN), "the sender's socket has the error %v", err)
		})
	}
}
