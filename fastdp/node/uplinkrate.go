package node

import (
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/dataplane"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/format/bitrate"
)

// checkUplinkRate returns an error if the rate is out of range, or if other settings ask for kernel
// tunnels, whose frames would bypass the pacer. The modes with Open vSwitch work without tunnels.
func (s *Settings) checkUplinkRate(terms nodeext.Terms) error {
	if s.UplinkRate == 0 {
		return nil
	}
	rate := terms.Of(nodeext.TermUplinkRate)
	if err := bitrate.Check(s.UplinkRate); err != nil {
		return fmt.Errorf("%s: %w", rate, err)
	}

	if i := slices.IndexFunc(s.Overlays, dataplane.InKernel); i >= 0 {
		return fmt.Errorf("%s cannot pace the kernel overlay %s; remove that overlay from %s", rate, s.Overlays[i], terms.Of(nodeext.TermOverlays))
	}
	if s.Host.Mode == hostnet.ModeBridgedVXLAN {
		return fmt.Errorf("%s cannot pace the kernel tunnels of mode %s; omit %s", rate, s.Host.Mode, terms.Of(nodeext.TermMode))
	}
	return nil
}

// pacingForbidsTunnels returns the reason for the status if the host has an uplink rate, and otherwise nil.
func (s *Settings) pacingForbidsTunnels(terms nodeext.Terms) error {
	if s.UplinkRate == 0 {
		return nil
	}
	return fmt.Errorf("%s paces traffic at %s, which kernel tunnels would bypass", terms.Of(nodeext.TermUplinkRate), bitrate.Format(s.UplinkRate))
}
