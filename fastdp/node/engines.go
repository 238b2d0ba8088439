package node

import (
	"cmp"

	"github.com/overweave/overweave/fastdp/node/internal/nameservice"
	"github.com/overweave/overweave/fastdp/node/internal/targets"
	"github.com/overweave/overweave/fastdp/node/internal/uplinks"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/record"
)

func (b *builder) buildRouter() (err error) {
	b.targets = targets.Open(b.store, b.config.Peers, b.options.Resume, b.options.LaunchID)
	err = b.newRouter(b.targets.Current(), routerRecords{b.Node})
	b.targets.Router = b.router
	return err
}

func (b *builder) buildEngines() (err error) {
	s := &b.settings
	if err := b.targets.Save(); err != nil {
		return err
	}
	b.dns = nameservice.New(nameservice.Config{
		Disabled: s.NoDNS, Server: s.Resolver, Listen: s.ResolverAddr, Range: s.IPAM.Universe,
		Bridge: s.Host.Bridge, DockerBridge: cmp.Or(s.Host.DockerBridge, "docker0"), Restarted: b.host.Status().Adopted,
		Limit:   s.tunnelHold(),
		Targets: b.targets.Current, Machine: b.machine, HostAddrs: b.hostAddrs, Store: b.store, Files: b.files, Terms: b.options.Terms, Log: b.log,
	})

	c := compose.Config{PreferNear: s.PreferNear, Names: b.dns.TableConfig(), Networks: b.registryConfig()}
	c.Names.OnName = b.withNameHooks(c.Names.OnName)
	c.IPAM, c.IPAM6, err = b.allocatorConfigs()
	if err != nil {
		return err
	}
	if err := b.engines.AddControlPlane(c); err != nil {
		return err
	}
	b.onClose(b.engines.Networks.Close)
	b.pools = overlayip.Pools{V4: b.engines.IPAM, V6: b.engines.IPAM6, V6First: s.IPv6First, Terms: b.options.Terms}
	if err := b.freeOrphans6(); err != nil {
		return err
	}
	if err := b.dns.Open(b.engines, b.pools); err != nil {
		return err
	}
	b.onClose(b.dns.Close)
	return nil
}

// newRouter builds the router, from which the host and the other parts learn about the peer.
func (b *builder) newRouter(targets []string, records record.Store) (err error) {
	b.uplinks = &uplinks.Host{Bridge: b.settings.Host.Bridge}

	c := b.settings.Mesh
	c.Name = b.identity.Name
	c.Store = records
	c.Password = []byte(b.config.Password)
	c.Plaintext = b.config.Plaintext
	c.Targets = targets
	c.DefaultPort = c.Listen.Port()
	c.ViaOverlay = b.uplinks.ViaOverlay
	c.BackupSources = b.uplinks.BackupSources
	c.Log = b.log

	b.router, err = compose.NewRouter(b.sockets, c)
	return err
}

func (b *builder) registryConfig() network.Config {
	if !b.settings.IPAM.Universe.IsValid() {
		return network.Config{}
	}
	b.routesChanged = make(chan struct{}, 1)
	return network.Config{
		Store:      b.store,
		OnRoutes:   b.routesHaveChanged,
		Unenforced: b.host.Status().Unisolated,
		InUse:      func(n network.Network) string { return b.attachments.NetworkInUse(n) },
		OnNetworks: func() { b.attachments.RegistryChanged(); b.watchers.markNetworks() },
		OnServices: func(changed, removed []network.Service) {
			b.attachments.Clients.ChangeServices(changed, removed)
			b.watchers.changeServices(changed, removed)
		},

		OnLostOffer: func(o network.Offer, removed bool) { b.routes.Recover(o, removed) },
	}
}

func (b *builder) routesHaveChanged() {
	chans.Wake(b.routesChanged)
	if b.rules != nil { // the registry reports its stored routes while it is created
		b.rules.ClusterChanged()
	}
}
