package node

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/tunnels"
	"github.com/overweave/overweave/mesh/dataplane"
)

// planeConfig returns the node's data plane, to which package compose adds sleeve.
func (b *builder) planeConfig() dataplane.Config {
	s := &b.settings

	kernel := tunnels.Carrier{Datapath: s.Datapath}
	if !s.NoShortcut {
		config := s.Shortcut
		config.Subnets, config.Networks = b.workloadSubnets, b.networkSubnets
		config.Veto, config.Skip = b.needsNetfilter, b.isRestricted
		kernel.Shortcut = &config
	}

	return dataplane.Config{Host: b.host, Carriers: append(slices.Clone(s.Carriers), kernel), Only: s.Overlays}
}

// usePlane takes the parts that the node needs from the finished data plane.
func (b *builder) usePlane() {
	b.tunnels = b.engines.Plane.Engines()[len(b.settings.Carriers)].(*tunnels.Engine)
	b.fallback = cmp.Or(b.tunnels.Fallback, b.settings.pacingNote(b.options.Terms))
	b.engines.Switch.Forwarder().ObserveClaims(b.observeClaim)
}

// workloadSubnets and networkSubnets are for the shortcut, which is built before n.attachments exists.
func (n *Node) workloadSubnets() []netip.Prefix { return n.attachments.Subnets() }
func (n *Node) networkSubnets() []netip.Prefix  { return n.attachments.NetworkSubnets() }

// checkKernelOverlay returns an error if the settings leave kernel tunnels without frames.
func (b *builder) checkKernelOverlay() error {
	inKernel := func(name string) bool { return strings.HasPrefix(name, fastdp.Name) }
	if only := b.settings.Overlays; len(only) > 0 && !slices.ContainsFunc(only, inKernel) {
		return errors.New(b.options.Terms.Of(nodeext.TermOverlays) + " lists no kernel overlay")
	}
	return nil
}

// tunnelHold returns how long the tunnels of an absent daemon are kept. See [fastdp.Config.Hold].
func (s *Settings) tunnelHold() time.Duration {
	return max(cmp.Or(s.Datapath.Hold, fastdp.DefaultHold), 0)
}

// prepareStop asks the other hosts to hold their frames for this host, and lets the frames in flight arrive.
// It returns false if the mesh has stopped already.
func (n *Node) prepareStop() (announced bool) {
	if n.machine.Crashing.Load() {
		n.engines.SkipDrain()
	}
	return n.engines.Plane.Drain(context.Background())
}
