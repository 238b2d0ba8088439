package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
)

// scenarioRules restricts a client on host a and a server on host b. The client may call a service, a machine behind a
// route, and an outside name. Denied clients keep trying during every change.
//
//	partner --- a: job, stranger === db, neighbour :b --- printer
func scenarioRules(t *testing.T, c *pathCluster) {
	c.a.says("network", "create", "vault")
	c.b.says("network", "create", "vault")
	outside := c.addSite(c.a, "partner", "203.0.113.1/24", partner)
	branch := c.addSite(c.b, "branch", "192.168.7.1/24", printer)
	c.a.writeFile(resolvConfName, "nameserver "+partner)
	c.b.says("route", "add", "--network", "vault", officeLAN)

	const dbName = payloadMarker + "-db" // db greets with its name
	jobRequest := api.AttachRequest{Network: "vault", Names: []string{"job"}, DefaultRoute: true, Resolver: true}
	dbRequest := api.AttachRequest{Network: "vault", Service: "store"}
	job, db := c.a.tenant("job", jobRequest), c.b.backend(dbName, dbRequest)
	stranger, neighbour := c.a.tenant("stranger", api.AttachRequest{Network: "vault"}), c.b.tenant("neighbour", api.AttachRequest{Network: "vault"})
	c.awaitFastestPath(job, db)
	siege := newSiege(t)
	for family := range 2 {
		siege.add("udp", stranger, db, family)
		siege.add("udp", neighbour, db, family)
		siege.add("tcp", job, neighbour, family)
	}
	siege.awaitOpen()

	attach := func(h *pathHost, w *tenant, r api.AttachRequest, from, to string) {
		r.ID, r.NetNS, r.Addresses, r.AllowFrom, r.AllowTo = w.att.ID, w.Path(), w.att.Addresses, from, to
		h.attach(r)
	}
	restrict := func(extra string) {
		attach(c.a, job, jobRequest, "none", "store:80,"+printer+":80,api.example.com:80"+extra)
		attach(c.b, db, dbRequest, "job:80"+extra, "none")
	}
	resolve := func(name string) *dns.Msg {
		return askDNS(t.Context(), job.Namespace, netip.AddrPortFrom(job.att.Resolver, 53).String(), name, dns.TypeA)
	}
	requireAllowed := func() {
		for _, s := range c.a.service("store.vault.weave.local", 1) {
			awaitCall(t, job, s.Addrs[0].String(), dbName+" "+job.addr(map[bool]int{false: 1}[s.Addrs[0].Is4()]).String())
		}
		awaitCall(t, job, printer, "branch 192.168.7.1")
		waitFor(t, func() bool { m := resolve("api.example.com."); return m != nil && len(m.Answer) == 1 })
		awaitCall(t, job, partner, "partner 203.0.113.1")
		siege.requireHeld()
	}
	awaitCall(t, job, partner, "partner 203.0.113.1")
	restrict("")
	siege.close()
	require.Equal(t, "timeout", callSite(job, partner), "job has not resolved the name yet")
	requireAllowed()
	waitFor(t, func() bool { m := resolve("other.example.com."); return m != nil && m.Rcode == dns.RcodeNameError })

	t.Log("update")
	restrict(",192.0.2.1")
	requireAllowed()

	t.Log("attach")
	require.NoError(t, c.a.client().Detach(t.Context(), api.DetachRequest{ID: job.att.ID}))
	require.NoError(t, c.b.client().Detach(t.Context(), api.DetachRequest{ID: db.att.ID}))
	restrict("")
	requireAllowed()

	t.Log("flush")
	for _, h := range []*pathHost{c.a, c.b} {
		nfttest.Run(t, h.Namespace, "flush ruleset")
		require.NoError(t, h.Do(func() error { return os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte("0"), 0) }))
	}
	requireAllowed()

	t.Log("restart")
	for h, signal := range map[*pathHost]syscall.Signal{c.a: syscall.SIGKILL, c.b: syscall.SIGTERM} {
		end(t, h.daemon, signal)
		siege.requireHeld()
		h.startDaemon()
	}
	requireAllowed()

	t.Log("internet")
	siege.stop() // its attempts would use up the client's refusals
	c.checkInternet(job, db, outside, branch, func(to string) { attach(c.a, job, jobRequest, "none", to) })
	waitFor(t, func() bool { m := resolve("other.example.com."); return m != nil && len(m.Answer) == 1 })
	require.True(t, isRefused(job, partner), "an answer opens no special address")

	c.b.says("route", "remove", "--network", "vault", officeLAN)
	c.a.writeFile(resolvConfName, "")
	c.a.says("detach", "--id", job.att.ID)
	c.a.says("network", "hide", "vault")
	c.b.says("network", "hide", "vault")
}

// checkInternet restricts a client on host a to the public internet, which the machine at the site outside stands for.
// Every denied address has a server, so a refusal can only come from the rules.
func (c *pathCluster) checkInternet(job, db *tenant, outside, branch cabledSite, allowTo func(string)) {
	t := c.t
	families := []struct{ host, router, internet, public, claimed, translated, private, subnet, single string }{
		{"11.0.0.1", "11.0.0.254", "12.0.0.0/24", "12.0.0.80", "12.0.0.2", "12.0.0.99", partner, "/24", "/32"},
		{"2a00:1::1", "2a00:1::fe", "2a00:2::/64", "2a00:2::80", "2a00:2::2", "2a00:2::99", "fd11::80", "/64", "/128"},
	}
	serveSite(t, c.a.Namespace, "a", "")
	configureLink(t, c.a.Namespace, outside.hostDevice, "fd11::1/64")
	for _, f := range families {
		configureLink(t, c.a.Namespace, outside.hostDevice, f.host+f.subnet)
		configureLink(t, outside.machine, outside.device, f.router+f.subnet, f.public+f.single, f.claimed+f.single, f.private+f.subnet)
		routeVia(t, c.a.Namespace, f.internet, f.router)
	}
	nfttest.Run(t, c.a.Namespace, fmt.Sprintf("table inet published {\nchain pre {\ntype nat hook prerouting priority dstnat\n"+
		"ip daddr %s dnat ip to %s\nip6 daddr %s dnat ip6 to %s\n}\n}", families[0].translated, families[0].private, families[1].translated, families[1].private))
	defer nfttest.Run(t, c.a.Namespace, "delete table inet published")

	allowTo("@internet:80,@refuse")
	warns := strings.Contains(c.a.says("status"), "dropped instead of refused")
	require.Equal(t, lab.NFLog.Probe() != nil, warns)
	for family, f := range families {
		awaitCall(t, job, f.public, "partner "+f.host)
		awaitCall(t, job, f.claimed, "partner "+f.host)
		configureLink(t, c.b.Namespace, branch.hostDevice, f.claimed+f.single)
		for _, addr := range []string{f.claimed, f.host, f.router} { // the rules follow a new address within moments
			waitFor(t, func() bool { return isRefused(job, addr) })
		}
		for _, addr := range []string{f.private, f.translated, printer, db.addr(family).String()} {
			require.True(t, isRefused(job, addr), addr)
		}
		awaitCall(t, job, f.public, "partner "+f.host)
	}
}

// isRefused reports whether a connection to port 80 gets a reset. A dropped packet is sent again until the timeout.
// On a kernel without NFLOG, @refuse only drops packets, so the connection must time out instead.
func isRefused(from caller, addr string) bool {
	if lab.NFLog.Probe() != nil {
		return callSite(from, addr) == "timeout"
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	conn, err := from.DialContext(ctx, "tcp", net.JoinHostPort(addr, "80"))
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}

// A cabledSite is a machine with a cable to a host.
type cabledSite struct {
	machine            *lab.Namespace
	device, hostDevice string
}

// addSite connects a host to a machine that runs serveSite with a name server, until the scenario ends.
func (c *pathCluster) addSite(h *pathHost, name, hostAddr, addr string) cabledSite {
	t := c.t
	machine, err := c.internet.lab.Host(name)
	require.NoError(t, err)
	cable, err := c.internet.lab.Link(h.Host, machine, lab.LinkConfig{})
	require.NoError(t, err)
	configureLink(t, h.Namespace, cable.Device(h.Host), hostAddr)
	configureLink(t, machine.Namespace, cable.Device(machine), addr+"/24")
	serveSite(t, machine.Namespace, name, addr)
	setForwarding(t, h.Namespace, "1")
	t.Cleanup(func() {
		setForwarding(t, h.Namespace, "0")
		at(t, h, cable.Device(h.Host), netlink.LinkDel)
	})
	return cabledSite{machine.Namespace, cable.Device(machine), cable.Device(h.Host)}
}

// A siege is a set of clients that keep calling servers. They call openPort until the rules are in place, and closedPort afterwards.
type siege struct {
	t       *testing.T
	ctx     context.Context
	stop    func()
	running sync.WaitGroup
	port    atomic.Uint32
	fronts  []*front
}

const openPort, closedPort = 81, 82

// A front is one client of a siege with its server.
type front struct {
	name                string
	tries, open, leaked atomic.Int64
}

func newSiege(t *testing.T) *siege {
	ctx, cancel := context.WithCancel(t.Context())
	s := &siege{t: t, ctx: ctx}
	s.stop = func() { cancel(); s.running.Wait() }
	s.port.Store(openPort)
	t.Cleanup(s.stop)
	return s
}

func (s *siege) add(network string, from, to *tenant, family int) {
	f := &front{name: network + " from " + from.att.ID + " to " + to.addr(family).String()}
	offset := uint16(10 * len(s.fronts)) // each front has its own ports
	s.fronts = append(s.fronts, f)
	s.serve(network, to, openPort+offset, &f.open)
	s.serve(network, to, closedPort+offset, &f.leaked)
	pause := time.Millisecond
	if lab.InGuest() {
		pause = 50 * time.Millisecond // a tighter loop would starve the daemons of the guest's only CPU
	}
	s.running.Go(func() {
		for ; s.ctx.Err() == nil; time.Sleep(pause) {
			ctx, cancel := context.WithTimeout(s.ctx, min(20*pause, 400*time.Millisecond))
			server := netip.AddrPortFrom(to.addr(family), uint16(s.port.Load())+offset)
			if conn, err := from.DialContext(ctx, network, server.String()); err == nil { // it fails while the client is detached
				_, _ = conn.Write([]byte{0})
				_ = conn.Close()
			}
			cancel()
			f.tries.Add(1)
		}
	})
}

// serve counts the connections or datagrams that arrive at a port.
func (s *siege) serve(network string, at *tenant, port uint16, count *atomic.Int64) {
	addr := netip.AddrPortFrom(netip.IPv6Unspecified(), port).String()
	if network == "udp" {
		conn, err := at.ListenPacket(network, addr)
		require.NoError(s.t, err)
		context.AfterFunc(s.ctx, func() { _ = conn.Close() })
		s.running.Go(func() {
			for _, _, err := conn.ReadFrom(make([]byte, 1)); err == nil; _, _, err = conn.ReadFrom(make([]byte, 1)) {
				count.Add(1)
			}
		})
		return
	}
	l, err := at.Listen(network, addr)
	require.NoError(s.t, err)
	context.AfterFunc(s.ctx, func() { _ = l.Close() })
	s.running.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			count.Add(1)
			_ = conn.(*net.TCPConn).SetLinger(0) // leaves no port behind in TIME_WAIT
			_ = conn.Close()
		}
	})
}

// awaitOpen waits until every client has reached its server, which proves that a leak would be noticed.
func (s *siege) awaitOpen() {
	for _, f := range s.fronts {
		waitFor(s.t, func() bool { return f.open.Load() > 0 })
	}
}

func (s *siege) close() { s.port.Store(closedPort) }

// requireHeld waits for further attempts, and checks that none has succeeded since close.
func (s *siege) requireHeld() {
	s.t.Helper()
	goal := s.fronts[len(s.fronts)-1].tries.Load() + 3
	waitFor(s.t, func() bool { return s.fronts[len(s.fronts)-1].tries.Load() >= goal })
	for _, f := range s.fronts {
		require.Zero(s.t, f.leaked.Load(), f.name)
	}
}
