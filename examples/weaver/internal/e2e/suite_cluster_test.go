package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A pathCluster is three fully connected hosts on one switch, which the scenarios of a data path share.
// Host a has an address on the overlay, and the hosts that scenarios add join via the hub.
type pathCluster struct {
	t         *testing.T // the running scenario, or the test of the path between scenarios
	path      dataPath
	internet  *internet
	underlay  *underlayWatcher
	password  string // "" without encryption
	offloaded bool   // the kernel's ESP offload is loaded
	hub, a, b *pathHost
	added     []*pathHost // by the running scenario
}

// A pathHost is a host of a pathCluster. Its container, which has the host's nickname as its ID, lasts as
// long as the host.
type pathHost struct {
	*member
	nickname string
	public   netip.Addr // the source of its packets on the switch; behind NAT, the router's address
	addr6    netip.Addr // of the container
}

func newPathCluster(t *testing.T, path dataPath) *pathCluster {
	c := newEmptyCluster(t, path)
	c.hub = c.launch(c.newPublicHost("hub"))
	c.a = c.launch(c.newPublicHost("a"), "--expose")
	c.b = c.launch(c.newPublicHost("b"))
	c.added = nil
	return c
}

func newEmptyCluster(t *testing.T, path dataPath) *pathCluster {
	if path.inKernel() {
		labtest.RequireTAP(t)
	}
	l := labtest.New(t)
	public, err := l.Switch("public")
	require.NoError(t, err)
	c := &pathCluster{t: t, path: path, internet: &internet{t: t, lab: l, public: public}, underlay: newUnderlayWatcher(t, public)}
	if path.password {
		c.password = randomPassword
	}
	if path.espOffload {
		c.loadOffload()
	}
	return c
}

func (c *pathCluster) hosts() []*pathHost { return append([]*pathHost{c.hub, c.a, c.b}, c.added...) }

// nextAddress returns an unused address on the switch.
func (c *pathCluster) nextAddress() netip.Addr {
	c.internet.daemons++
	if c.path.overIPv6 {
		return netip.MustParseAddr(fmt.Sprintf("2001:db8::%x", c.internet.daemons))
	}
	return netip.AddrFrom4([4]byte{198, 51, 100, byte(c.internet.daemons)})
}

// newPublicHost returns a host on the switch, without a daemon.
func (c *pathCluster) newPublicHost(nickname string) *pathHost {
	addr := c.nextAddress()
	h := addHost(c.t, c.internet.lab, addr.String())
	join(c.t, c.internet.public, h)
	if c.path.gro {
		receiveWithGRO(c.t, c.internet.public, h)
	}
	return &pathHost{member: &member{host: h}, nickname: nickname, public: addr}
}

// newHostBehindNAT returns a host without a daemon, behind a masquerading router of its own.
func (c *pathCluster) newHostBehindNAT(nickname string) *pathHost {
	addr := c.nextAddress()
	router := c.internet.router(int(addr.As4()[3]), keepPorts)
	h := router.newHost()
	if c.path.gro {
		receiveWithGRO(c.t, router.lan, h)
	}
	return &pathHost{member: &member{host: h}, nickname: nickname, public: addr}
}

// resolvConfName is the file with a host's upstream name servers. It starts empty.
const resolvConfName = "resolv.conf"

// launch starts a host's daemon and attaches its container.
func (c *pathCluster) launch(h *pathHost, flags ...string) *pathHost {
	h.owner, h.store = c.t, daemontest.NewDescriptorStore(c.t)
	h.peers = append(flags, "--name", fmt.Sprint("02::", h.public.As16()[15]), "--nickname", h.nickname, "--ipalloc-init=seed=02::1,02::2,02::3",
		"--host=", "--ipv6", "--no-dns=false", "--resolv-conf", h.writeFile(resolvConfName, ""), "--log-level=info")
	if !c.path.defaultMode {
		h.peers = append(h.peers, "--mode", c.path.mode)
	}
	if c.password != "" {
		h.peers = append(h.peers, "--password-file", h.writeFile("password", c.password))
	}
	if c.hub != nil {
		h.peers = append(h.peers, c.hub.public.String())
		h.program = c.path.weaver32
	}
	h.startDaemon()
	h.container = h.host.container(h.nickname)
	addrs := h.attach(api.AttachRequest{NetNS: h.container.Path(), ID: h.nickname}).Addresses
	if c.path.hasIPv6() {
		require.Equal(c.t, "46", families(addrs))
		h.addr6 = addrs[1].Addr()
	} else {
		require.Equal(c.t, "4", families(addrs))
	}
	h.addr = addrs[0]
	c.underlay.addSecret(containerMAC(c.t, h.container))
	c.added = append(c.added, h)
	return h
}

func (h *pathHost) startDaemon() { h.daemon = h.start(h.peers...) }

// enter makes the helpers of the cluster and its hosts report to a scenario, until that scenario ends.
func (c *pathCluster) enter(t *testing.T) {
	reportTo := func(t *testing.T) {
		c.t, c.internet.t = t, t
		for _, h := range c.hosts() {
			h.t = t
		}
	}
	parent := c.t
	t.Cleanup(func() { reportTo(parent) })
	reportTo(t)
}

// removeAdditions removes the containers, networks and hosts that a scenario has added.
func (c *pathCluster) removeAdditions() {
	for _, h := range c.hosts() {
		for _, att := range h.report().Attachments {
			if att.ID != h.nickname || slices.Contains(c.added, h) {
				require.NoError(c.t, h.client().Detach(c.t.Context(), api.DetachRequest{ID: att.ID}))
			}
		}
	}
	for _, h := range c.added {
		h.says("leave")
		end(c.t, h.daemon, syscall.SIGTERM)
	}
	c.added = nil
	if status := c.a.report().Networks; status != nil {
		for _, n := range status.Networks {
			waitFor(c.t, func() bool { // a network is in use until gossip has reported the last detachment
				_, _, code := c.a.weaver("network", "remove", n.Name)
				return code == 0
			})
		}
	}
}
