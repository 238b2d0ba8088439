package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/tunnels"
	"github.com/overweave/overweave/internal/compose"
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

// attachPlane builds the data plane of the router, for a host in the given mode.
func (b *builder) attachPlane(c dataplane.Config, mode hostnet.Mode) (err error) {
	s := &b.settings
	c.Router, c.Log = b.router, b.log

	b.engines, err = compose.New(c, compose.Underlay{Sockets: b.sockets, Uplinks: b.uplinks, PortMapping: s.PortMapping, UplinkRate: s.UplinkRate})
	if errors.Is(err, dataplane.ErrNoOverlay) {
		return fmt.Errorf("none of the overlays %s is available in mode %s", strings.Join(c.Only, ", "), mode)
	}
	return err
}

// buildPlane connects the open host to the router.
func (b *builder) buildPlane() error {
	if err := b.attachPlane(b.planeConfig(), b.host.Status().Mode); err != nil {
		return err
	}

	b.tunnels = b.engines.Plane.Engines()[len(b.settings.Carriers)].(*tunnels.Engine)
	b.fallback = cmp.Or(b.tunnels.Fallback, b.settings.pacingNote(b.options.Terms))
	b.engines.Switch.Forwarder().ObserveClaims(b.observeClaim)
	return nil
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
