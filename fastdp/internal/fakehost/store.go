package fakehost

import (
	"errors"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
)

// This file keeps the record in hostnet.Config.Store. It has the real format, but lists only the bridge,
// because a fake removes the other devices together with their bridge.

func bridgePart(name string) wiring.Part { return wiring.Part{Kind: kindBridge, Name: name} }

// storeBridge records that a run is about to use a bridge in a mode.
func storeBridge(c hostnet.Config, p plan) error {
	next := wiring.Wiring{Mode: wiring.Mode(p.mode), Made: []wiring.Part{bridgePart(c.Bridge)}}
	if next.Mode == p.stored.Mode && slices.Equal(next.Made, p.stored.Made) {
		return nil
	}
	return host.SaveWiring(c.Store, next)
}

// removeLeftovers removes the bridges of previous runs with another Config.Bridge, unless a program uses them.
func (m *Machine) removeLeftovers(stored wiring.Wiring, keep string) (err error) {
	for _, part := range stored.Made {
		if part != bridgePart(part.Name) || part.Name == keep {
			continue
		}
		if lock, inUse := m.Lock(part.Name); inUse == nil {
			err = errors.Join(err, m.RemoveBridge(part.Name), lock.Close())
		}
	}
	return err
}

// removeDevices removes the bridge of a closed Host, and its entry in the record.
func (h *Host) removeDevices() error {
	if err := h.machine.RemoveBridge(h.bridge.name); err != nil {
		return err
	}
	return host.SaveWiring(h.cfg.Store, wiring.Wiring{Mode: wiring.Mode(h.status.Mode)})
}
