package ipsec

import (
	"net/netip"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/peer"
)

// OpenESP opens a packet that is encrypted with the key of an announcement to a receiver.
func OpenESP(session [32]byte, payload []byte, receiver peer.Name, esp []byte) ([]byte, error) {
	a, err := parseAnnouncement(payload)
	if err != nil {
		return nil, err
	}
	key, err := deriveKey(&session, a.nonce, receiver)
	if err != nil {
		return nil, err
	}
	return openESP(key, esp)
}

// Native gives a fake kernel the abilities of [XFRM].
type Native struct {
	Kernel
	Offload *atomic.Bool // whether the module of the ESP offload is loaded
}

func (k Native) offloadLoaded(netip.Addr) bool { return k.Offload.Load() }

func (Native) hasSentGSO(Association) bool { return false }

func (Native) errorCounts() map[string]uint64 { return nil }

func (k Native) packets(want Association) (uint64, error) {
	_, list, err := k.List()
	for _, a := range list {
		if a.id() == want.id() {
			return a.Packets, nil
		}
	}
	return 0, err
}
