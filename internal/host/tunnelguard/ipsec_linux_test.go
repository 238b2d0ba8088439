package tunnelguard_test

import (
	"encoding/binary"
	"net"
	"net/netip"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/tunnelguard"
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
