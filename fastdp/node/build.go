package node

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strings"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/node/internal/adopt"
	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/extras"
	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/identity"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/uplinks"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/internal/format/boltfile"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
)

// builder holds the state that is needed only while a node is being built.
type builder struct {
	*Node
	config  Config
	options nodeext.Options

	bridgeLock   io.Closer // held until the host is opened, which takes the lock itself
	sockets      *compose.Sockets
	router       *mesh.Router
	uplinks      *uplinks.Host
	ipv6         bool
	fresh        bool                   // there was no state file
	imported     *nodeext.Import        // nil unless a new peer starts from another program's state
	saved        nodeext.Allocations    // of the previous run, or imported
	allocations  *store.AllocationsFile // nil if no file is kept
	saved6       ipam.Saved
	allocations6 ipam.Store // nil if no file is kept

	routesChanged chan struct{}
}

// build builds the parts without running them. Each step depends on the steps before it. The steps that are
// most likely to fail come first, before anything on the host is changed.
func (b *builder) build() error {
	defer b.machine.CacheLinks(b.log)()
	for _, step := range []func() error{
		b.checkIPv6, b.openStore, b.lockBridge, b.openSockets, b.identify, b.switchAllocations, b.survey, b.checkSettings,
		b.buildRouter, b.openRestrictions, b.openHost, b.buildPlane, b.openAddresses,
		b.buildEngines, b.buildRules, b.buildAttachments, b.buildConflicts, b.buildQuota, b.provideLeases, b.announceSettings,
		b.buildDeclared, b.setup, b.storeSettings,
	} {
		if err := step(); err != nil {
			b.files.Clear() // nobody would read the sockets
			if b.host != nil {
				b.host.RevertOnClose()
			}
			return err
		}
	}
	if b.allocations != nil {
		b.allocations.Keep()
	}
	return nil
}

func (b *builder) onClose(f func() error) { b.closers = append(b.closers, f) }

func (b *builder) openStore() (err error) {
	if b.store, err = store.Open(b.options.Prefix); err != nil {
		return err
	}
	b.onClose(b.store.Close)
	b.fresh = b.store.Name() == 0
	return nil
}

func (b *builder) lockBridge() (err error) {
	if b.bridgeLock, err = b.machine.Lock(b.settings.Host.Bridge); err != nil {
		return err
	}
	b.onClose(b.bridgeLock.Close)
	return nil
}

func (b *builder) openSockets() (err error) {
	if err := b.openHandover(); err != nil {
		return err
	}
	listen := b.settings.Mesh.Listen
	err = b.listen()
	if failed, ok := errors.AsType[*net.OpError](err); ok && strings.HasPrefix(failed.Net, "udp") {
		return fmt.Errorf("listen on UDP port %d for overlay traffic (%s): %w", listen.Port(), b.options.Terms.Of(nodeext.TermListen), failed)
	} else if ok {
		return fmt.Errorf("listen on TCP port %d for peers (%s): %w", listen.Port(), b.options.Terms.Of(nodeext.TermListen), failed)
	}
	if err == nil {
		b.onClose(b.sockets.Close)
	}
	return err
}

// prepare asks the caller for state to import, and sets up the choice of the peer name.
func (b *builder) prepare() (err error) {
	if b.options.Prepare != nil {
		if b.imported, err = b.options.Prepare(b.store); err != nil {
			return err
		}
	}
	b.identity = identity.Identity{
		Configured: b.settings.Mesh.Name, Salt: b.options.Identity, Bridge: b.settings.Host.Bridge,
		Machine: b.machine, Store: b.store, Terms: b.options.Terms, Log: b.log,
	}
	return nil
}

// identify chooses the peer name, which may be imported.
func (b *builder) identify() (err error) {
	if err := b.prepare(); err != nil {
		return err
	}
	if err := b.identity.RenewIfCopied(); err != nil {
		return err
	}
	if b.imported != nil && b.identity.IsOriginal(b.imported.Peer) {
		b.imported = nil // the data to import was cloned too
	}
	last := b.store.Name()
	if b.imported != nil {
		b.saved, last = b.imported.Allocations, b.imported.Peer
	} else if b.saved, err = b.options.Prefix.LoadAllocations(); err != nil {
		return err
	}
	// The allocator's file has the name if the state file is lost, or if it is a copy of Weave Net's file.
	if err := b.identity.Choose(cmp.Or(last, b.saved.Peer)); err != nil {
		return err
	}
	b.log.Info("starting", "peer", b.identity.Name, "nickname", b.settings.Mesh.Nickname)
	return nil
}

// switchAllocations gives the allocators' files the contents that belong to the chosen name.
func (b *builder) switchAllocations() (err error) {
	if b.ipv6 {
		if err := b.store.SwitchAllocations(nodeext.Allocations6File); err != nil {
			return err
		}
	}

	// A missing file must stay missing, because an import depends on that.
	exists, err := b.options.Prefix.HasAllocations()
	if !exists || b.imported != nil {
		return err
	}
	if err := b.store.SwitchAllocations(nodeext.AllocationsFile); err != nil {
		return err
	}

	if b.saved.Peer != b.identity.Name {
		b.saved, err = b.options.Prefix.LoadAllocations()
	}
	return err
}

// survey finds the workloads and routes that the host already has.
func (b *builder) survey() (err error) {
	if err := b.openAllocations6(); err != nil {
		return err
	}
	b.found, err = adopt.Survey(adopt.SurveyConfig{
		Machine: b.machine, Bridge: b.settings.Host.Bridge, Store: b.store, Imported: b.imported != nil,
		Holdings: b.saved.Saved.Holdings, IPv6: b.ipv6, Holdings6: b.saved6.Holdings, Log: b.log,
	})
	if err != nil {
		return err
	}
	if b.leftovers, err = hostaddr.FindLeftovers(b.machine, b.settings.Host.Bridge, b.found.Known); err != nil {
		return err
	}
	return b.checkRanges()
}

// hostConfig returns the settings of the host, without its state.
func (b *builder) hostConfig() hostnet.Config {
	s := &b.settings
	c := s.Host
	c.Peer = b.router.Local()
	c.AllowWorkloadPeers = s.AllowWorkloadPeers
	c.IPv6 = b.ipv6
	c.Networks = s.IPAM.Universe
	c.AddressRanges = b.addressRanges
	c.Log = b.log
	c.CheckVXLAN = b.checkKernelOverlay
	return c
}

// openHost opens the bridge.
func (b *builder) openHost() (err error) {
	c := b.hostConfig()
	c.NetworksExist = func() bool {
		return b.engines == nil || b.engines.Networks == nil || len(b.engines.Networks.List()) > 0
	}
	c.Store = b.store
	c.Handover = b.files
	for _, att := range b.found.Known {
		a := attach.AttachmentOf(att)
		if len(a.Addresses) == 0 && !att.Adopted {
			a.Addresses = []netip.Prefix{} // nil would exempt a workload with Request.NoAddress from the guards
		}
		c.Attached = append(c.Attached, a)
	}
	if err := b.bridgeLock.Close(); err != nil {
		return err
	}
	if b.host, err = b.machine.OpenHost(c); err != nil {
		return err
	}
	b.onClose(b.host.Close)
	if reason := b.host.Status().Fallback; reason != "" {
		b.log.Info("fastest data path not in use", "reason", reason)
	}

	return nil
}

// openAddresses loads the host's own addresses.
func (b *builder) openAddresses() (err error) {
	s := &b.settings
	b.hostAddrs, err = hostaddr.Open(hostaddr.Config{
		Machine: b.machine, Bridge: s.Host.Bridge, Adopted: b.host.Status().Adopted, Store: b.store,
		Range: s.IPAM.Universe, IPv6: b.ipv6, Expose: s.Expose, Fresh: b.fresh, Imported: b.imported != nil, Terms: b.options.Terms,
		TakeOver: b.keepRouting,
		Changed:  b.watchers.markAllWorkloads, // the addresses are their resolvers
	})
	return err
}

// buildAttachments restores the workloads, and then the firewall rules, which depend on them. The rules must
// exist before a new workload is attached.
func (b *builder) buildAttachments() (err error) {
	s := &b.settings
	b.onClose(b.machine.Rules.Close)
	b.attachments, err = attach.New(attach.Config{
		Machine: b.machine, Store: b.store, Known: b.found.Known, Strays: b.found.Strays, Host: b.host, Bridge: s.Host.Bridge, MTU: b.host.Status().MTU,
		Pools: b.pools, Bus: b.engines.Router, Networks: b.engines.Networks, Names: b.dns.Table, Domain: s.Resolver.Domain, Grace: s.Grace,
		Range: s.IPAM.Universe, Rules: b.rules, HostAddrs: b.hostAddrs, Expose: s.Expose, NoRoutes: s.NoRoutes, Hooks: b.attachHooks(), Terms: b.options.Terms, Log: b.log,
		WeaveNetPeers: b.engines.WeaveNetPeers, Station: b.engines.Switch.Forwarder().Station,

		// The bridge itself is a member of the default network, and so is any port that the operator adds.
		OnNetworks: func(subnets []netip.Prefix) { b.engines.SetLocalNetworks(true, subnets) },
	})
	if err != nil {
		return err
	}
	b.attachments.Clients.PreferNear(b.engines.Distances)
	b.attachments.Observe(b.watchers.markWorkload)
	if err := b.dns.Restore(b.attachments, b.rules); err != nil {
		return err
	}
	b.attachments.Extras = extras.New(extras.Config{
		Table: b.attachments.Table, Changes: b.host.TrackAddresses(), HostAddrs: b.hostAddrs.Addresses,
		IPAM: b.engines.IPAM, Range: s.IPAM.Universe, Nickname: s.Mesh.Nickname, Log: b.log,
	})
	if err := b.openRoutes(); err != nil {
		return err
	}
	b.startRouting()
	b.attachments.Maintain()
	return nil
}

func (b *builder) setup() error {
	if b.options.Built != nil {
		b.options.Built(nodeext.Node{
			WeaveNet: weaveNet{b.Node}, Endpoints: attach.Endpoints{Manager: b.attachments}, Containers: b.attachments,
			Adopted: b.found.Adopted, Foreign: b.found.Foreign, Handover: b.files, JoinNetwork: b.joinNetwork,
		})
	}
	if b.config.Setup == nil {
		return nil
	}
	return b.config.Setup(b.Node)
}

// explain adds the remedy to the errors of starting or resetting a node.
func explain(err error, terms nodeext.Terms) error {
	switch {
	case errors.Is(err, store.ErrInUse):
		return fmt.Errorf("%w: another daemon is running with the same %s", err, terms.Of(nodeext.TermDir))
	case errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0:
		return fmt.Errorf("%w; run it as root", err)
	case errors.Is(err, wiring.ErrLeftover):
		return fmt.Errorf("%w, which %s removes", err, terms.Of(nodeext.TermReset))
	case errors.Is(err, boltfile.ErrDamaged), errors.Is(err, ipam.ErrCorrupt):
		return fmt.Errorf("%w; restore the file from a backup, or move it away to start without it", err)
	}
	return err
}
