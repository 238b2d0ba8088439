package node

import (
	"cmp"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/settings"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
)

// record returns the settings of this run that are compared with other runs and hosts.
func (b *builder) record() settings.Record {
	s, h, host := &b.settings, &b.settings.Host, b.host.Status()
	r := settings.Record{
		Name: b.identity.Name, Port: s.Mesh.Listen.Port(), Mode: host.Mode, Expose: s.Expose, Trusted: s.Mesh.TrustedSubnets,
		RAGuard: !h.NoRAGuard, Backstop: !h.NoBackstop, DockerGuard: !h.AllowDockerBridge,
	}
	r.Range, r.DefaultSubnet, r.MTU = s.IPAM.Universe, cmp.Or(s.IPAM.DefaultSubnet, s.IPAM.Universe), host.MTU
	r.SpoofGuard = h.SpoofGuard
	r.ReclaimAfter = max(0, cmp.Or(s.IPAM.ReclaimAfter, ipam.DefaultReclaimAfter))
	r.IPv6 = b.ipv6 || b.ipv6Off != "" // a kernel without IPv6 is a problem of its own
	if r.Range6 = s.IPAM6.Range; r.Range6.IsValid() {
		r.Subnet6 = cmp.Or(s.IPAM6.DefaultSubnet, netip.PrefixFrom(r.Range6.Addr(), 64))
	}
	if !s.NoDNS {
		r.Domain, r.Resolver = strings.ToLower(strings.Trim(s.Resolver.Domain, ".")), s.ResolverAddr
	}
	if b.config.Password != "" {
		r.Security = cmp.Or(s.Mesh.MinSecurity, mesh.SecurityPAKE)
	}
	return r
}

// checkSettings loads the settings of the previous run, and refuses a mode that running workloads cannot use.
func (b *builder) checkSettings() error {
	running, err := b.machine.Connected(b.found.Known)
	if err != nil {
		return err
	}
	var stored settings.Stored
	b.store.Get(store.KeySettings, &stored)
	if b.identity.IsOriginal(stored.Name) { // the files were copied from another host
		stored = settings.Stored{}
	}
	b.changes.Previous, b.changes.Origins = stored.Record, stored.Inherit(running)
	previous := cmp.Or(stored.Mode, hostnet.Mode(b.store.Wiring().Mode)) // an old state file has no settings
	return settings.CheckMode(previous, b.settings.Host.Mode, running)
}

// announceSettings records the settings of this run, and shares them with the peers.
func (b *builder) announceSettings() (err error) {
	c, n := &b.changes, b.Node
	c.Start(b.record())
	c.Lookup = func(id string) (workload.Record, bool) { return n.attachments.Get(id) }
	c.Running = func(att workload.Record) bool { return n.machine.Present(att) }
	if b.announced, err = settings.NewPeers(b.engines.Router, c.Now.Shared); err != nil {
		return err
	}
	return b.announceGuard()
}

// storeSettings is the last step of a start, so that a start that fails does not replace the record.
func (b *builder) storeSettings() error {
	for _, p := range b.changes.Reductions() {
		b.log.Warn("protection reduced", "setting", p.Subject, "change", p.Text)
	}
	if err := b.store.Set(store.KeySettings, settings.Stored{Record: b.changes.Now, Origins: b.changes.Origins}); err != nil { // a host with a full disk must still start
		b.log.Warn("settings not stored", "err", err)
	}
	return nil
}
