package port

import "github.com/overweave/overweave/sleeve/internal/packet"

const protoUDP = 17

// flowHash returns a number that is the same for all frames of a flow, in both directions. It ignores
// the ports of UDP, whose flows mix whole packets with fragments, which have no ports.
func flowHash(frame []byte) uint32 {
	h := packet.HashFlow(frame, 0)
	if h.Fragment || !h.TCP {
		return h.Hosts
	}
	return h.Flow
}
