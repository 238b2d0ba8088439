package ipsec

import (
	"encoding/binary"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

const (
	msgGetAE     = 0x1f // XFRM_MSG_GETAE
	aeventIDSize = 48   // struct xfrm_aevent_id

	// Offsets in struct xfrm_replay_state_esn, and in struct xfrm_lifetime_cur.
	sequenceLowAt  = 4
	sequenceHighAt = 12
	packetsAt      = 8
)

// offloadLoaded does not notice an offload that is built into the kernel. That is harmless, because
// every association then has the offload from its start.
func (*XFRM) offloadLoaded(addr netip.Addr) bool {
	module := "esp4_offload"
	if addr.Is6() {
		module = "esp6_offload"
	}

	state, _ := os.ReadFile("/sys/module/" + module + "/initstate")
	return string(state) == "live\n"
}

// hasSentGSO compares two counters, because the kernel does not say whether an association has the offload.
// A GSO packet counts as one packet, but takes a sequence number for each of its segments. Without the
// offload, the packet is segmented before it reaches the association, and the counters stay equal.
func (k *XFRM) hasSentGSO(a Association) bool {
	id := nl.XfrmUsersaId{
		Spi:    nl.Swap32(a.SPI),
		Family: uint16(nl.GetIPFamily(ip(a.Dst.Addr()))),
		Proto:  unix.IPPROTO_ESP,
	}
	id.Daddr.FromIP(ip(a.Dst.Addr()))

	// Unlike a request for the whole association, this request reads both counters under one lock.
	responses, err := nlmsg.Request(k.raw, msgGetAE, 0, id.Serialize(), make([]byte, aeventIDSize-id.Len()))
	if err != nil || len(responses) != 1 {
		return false
	}

	attributes := nlmsg.After(aeventIDSize, responses[0].Data)
	replay := attributes.Get(nl.XFRMA_REPLAY_ESN_VAL)
	lifetime := attributes.Get(nl.XFRMA_LTIME_VAL)
	if len(replay) < sequenceHighAt+4 || len(lifetime) < packetsAt+8 {
		return false
	}

	low := binary.NativeEndian.Uint32(replay[sequenceLowAt:])
	high := binary.NativeEndian.Uint32(replay[sequenceHighAt:])
	return uint64(high)<<32|uint64(low) > binary.NativeEndian.Uint64(lifetime[packetsAt:])
}
