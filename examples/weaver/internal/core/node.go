package core

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
)

// nodeConfig returns the configuration of the daemon's node. As a method, it would make every package
// that uses a Config compile the node's generic types.
func nodeConfig(c Config, hostExists func(netip.Addr) bool) node.Config {
	tune := func(s *node.Settings) {
		s.Mesh = mesh.Config{
			Name: c.Name, Nickname: c.Nickname, Listen: netip.AddrPortFrom(c.Host, c.Port),
			Passwords: c.MorePasswords, MinSecurity: c.MinSecurity, TrustedSubnets: c.TrustedSubnets, MinProtocol: c.MinProtocol,
			ConnLimit: c.ConnLimit, FullMesh: c.FullMesh, NoDiscovery: c.NoDiscovery, Advertise: c.Advertise, Leaf: c.Leaf,
			Cluster: c.ClusterID, Admit: c.Admit,
			AllowWeakPassword: true, // package protection has the stricter rule
		}
		s.Host = hostnet.Config{
			Bridge: c.Bridge, Mode: c.Mode, MTU: c.MTU, NoTAP: c.NoTAP,
			DockerBridge: c.DockerBridge, AllowDockerBridge: c.AllowDockerBridge,
			NoMulticastSnooping: c.NoMulticastSnooping, MaxPortMACs: c.MaxPortMACs,
			RAGuard: c.RAGuard, NoRAGuard: c.NoRAGuard, SpoofGuard: c.SpoofGuard, NoBackstop: c.NoBackstop,
		}
		s.Datapath.HostExists, s.Overlays, s.PortMapping = hostExists, c.Overlays, c.PortMapping
		s.AllowWorkloadPeers = c.AllowWorkloadPeers
		s.UplinkRate, s.PreferNear = c.UplinkRate, c.PreferNear
		s.Shortcut = shortcut.Config{
			UseIPStack: c.Shortcut == shortcutOn, Encapsulate: c.Shortcut == shortcutEncapsulate, Decapsulate: c.Shortcut == shortcutDirect,
		}
		s.NoShortcut = c.Shortcut == shortcutOff

		s.IPAM = ipam.Config{Universe: c.Range, DefaultSubnet: c.DefaultSubnet, Bootstrap: c.Bootstrap, ReclaimAfter: c.ReclaimAfter}
		s.IPAM6 = ipam.BlockConfig{Range: c.Range6, DefaultSubnet: c.DefaultSubnet6}
		s.IPv6First, s.AllowOverlap, s.Grace = c.IPv6First, c.AllowOverlap, c.Grace
		s.Ephemeral = c.Ephemeral

		r := &s.Resolver
		r.Domain, r.TTL, r.ForwardTimeout, r.ResolvConf, r.Allow = c.DNSDomain, c.DNSTTL, c.DNSForwardTimeout, c.ResolvConf, c.DNSAllow
		r.CacheSize, s.ResolverAddr, s.NoDNS = c.DNSCacheSize, c.DNSListen, c.NoDNS
		s.MinAnswerLifetime = c.MinAnswerLifetime
		s.NoRoutes = c.NoRoutes
		s.Unrestricted = c.Unrestricted
		s.Expose, s.NoMasquerade, s.NoMasqueradeLocal = c.Expose, c.NoMasquerade, c.NoMasqueradeLocal
	}
	return node.Config{
		Peers: c.Peers, Password: string(c.Password), Plaintext: len(c.Password) == 0, IPv6: c.IPv6,
		Handover: c.Handover, Tune: tune, Log: c.Log, Ext: c.options(),
	}
}

// options returns the settings of the node that are not public API.
func (c Config) options() nodeext.Options {
	return nodeext.Options{
		Prefix:     c.Files(),
		NoFiles:    c.DBPrefix == "",
		Identity:   c.Identity,
		Resume:     c.Resume,
		LaunchID:   c.LaunchID,
		Supervised: c.Supervised,
		Lab:        c.Lab,
		Terms:      problems.Terms,
	}
}

// The values of --shortcut. The empty string means shortcutAuto.
const (
	shortcutAuto        = "auto"
	shortcutOn          = "on"
	shortcutOff         = "off"
	shortcutEncapsulate = "encapsulate"
	shortcutDirect      = "direct"
)

func checkShortcut(mode string) error {
	switch mode {
	case "", shortcutAuto, shortcutOn, shortcutOff, shortcutEncapsulate, shortcutDirect:
		return nil
	}
	return fmt.Errorf("unknown shortcut mode %q (valid: %s, %s, %s, %s, %s)", mode, shortcutAuto, shortcutOff, shortcutDirect, shortcutOn, shortcutEncapsulate)
}

// parseNoRoutes parses the value of --routes. An exit gateway cannot be the default, because a container has to ask for it.
func parseNoRoutes(text string) (bool, error) {
	mode := node.RouteMode(strings.ToLower(strings.TrimSpace(text)))
	if mode != node.SubnetRoutes && mode != node.NoRoutes {
		return false, fmt.Errorf("unknown choice %q (valid: %s, %s)", text, node.SubnetRoutes, node.NoRoutes)
	}
	return mode == node.NoRoutes, nil
}

// Reword adds the daemon's remedy to an error of the node, and makes the error match those of package api too.
func Reword(err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, hostnet.ErrInUse) {
		err = fmt.Errorf("%w; choose another name with --weave-bridge", err)
	}
	return reworded{err}
}

type reworded struct{ cause error }

func (e reworded) Error() string { return e.cause.Error() }
func (e reworded) Unwrap() error { return e.cause }

func (e reworded) Is(target error) bool {
	return target == api.ErrNotAttached && errors.Is(e.cause, node.ErrNotAttached) ||
		target == api.ErrOtherNetwork && errors.Is(e.cause, node.ErrOtherNetwork)
}
