package prereq

import (
	"context"
	"fmt"
)

// Settings are the settings of a daemon that depend on the kernel and have no fallback.
type Settings struct {
	Datapath       bool // a mode with Open vSwitch is configured
	BridgedTunnels bool // the mode with VXLAN devices is configured
	Masquerade     bool
	SpoofGuard     bool
	Policies       bool
	FlowRecords    bool
}

// Features returns the features that the settings need.
func (s Settings) Features() []Feature {
	list := []Feature{Basics}
	add := func(f Feature, needed bool) {
		if needed {
			list = append(list, f)
		}
	}

	add(Datapath, s.Datapath)
	add(BridgedTunnels, s.BridgedTunnels)
	add(Firewall, s.Masquerade)
	add(PortGuards, s.SpoofGuard)
	add(Policies, s.Policies)
	add(FlowRecords, s.FlowRecords)
	return list
}

// Check returns an error if the kernel certainly lacks something that the settings need.
func (s Settings) Check(ctx context.Context) error {
	needed := s.Features()
	found := Survey(ctx, needed...)

	for _, feature := range needed {
		for _, f := range found[feature] {
			if !f.Unknown {
				return fmt.Errorf("%s: %w", feature, f)
			}
		}
	}
	return nil
}
