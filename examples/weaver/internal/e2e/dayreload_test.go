package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/ordinary"
	"github.com/overweave/overweave/internal/rig/steady"
)

const (
	adminTable = "table inet filter { chain input { type filter hook input priority 0; ct state established accept; tcp dport 23 drop; }; }"

	// flushingReload begins like Debian's /etc/nftables.conf. tableReload is what the firewall guide recommends.
	flushingReload = "flush ruleset\n" + adminTable
	tableReload    = "table inet filter\ndelete table inet filter\n" + adminTable
)

// dayPath is the kernel data path that needs no test kernel.
var dayPath = dataPath{name: "vxlan-plain", mode: "bridged_vxlan", wire: wireVXLAN}

// recordTraffic adds the connections and lookups since the previous report to a case.
func recordTraffic(t *testing.T, day *ordinary.Case, traffic *steady.Traffic) {
	t.Helper()
	for _, result := range takeReport(t, traffic, waitAtMost) {
		var err error
		if !result.Flawless() {
			err = errors.New(result.String())
		}
		day.Called(result.Name, err)
		day.Waited(result.Name, result.Longest)
	}
}

// recordLastingProblems adds a host's problems to a case, unless they end by themselves. A busy
// machine causes brief problems too, such as a link that falls back.
func (h *host) recordLastingProblems(day *ordinary.Case) {
	problems := h.report().Problems
	for end := time.Now().Add(waitAtMost); len(problems) > 0 && time.Now().Before(end); {
		time.Sleep(time.Second)
		problems = h.report().Problems
	}

	var shown []string
	for _, p := range problems {
		shown = append(shown, string(p.Code))
	}
	day.Problems(h.Name(), shown)
}

// beforeDaemonReacts calls f while a daemon is suspended. That turns a race with the daemon's repairs
// into its worst case, which has the same outcome on every machine.
func beforeDaemonReacts(t *testing.T, daemon *lab.Cmd, f func()) {
	require.NoError(t, daemon.Process.Signal(syscall.SIGSTOP))
	defer func() { require.NoError(t, daemon.Process.Signal(syscall.SIGCONT)) }()

	var info unix.Siginfo
	require.NoError(t, unix.Waitid(unix.P_PID, daemon.Process.Pid, &info, unix.WSTOPPED, nil))
	f()
}

// TestOrdinaryDayHostReload reloads the firewall and the network of a host whose workloads are in use.
func TestOrdinaryDayHostReload(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	if err := lab.Missing(lab.BridgeNetfilter, lab.EBPF); err != nil {
		labtest.Unavailable(t, err)
	}

	c := newPathCluster(t, dayPath)
	h := c.a
	setForwarding(t, h.Namespace, "1")
	c.requirePathInUse()
	h.says("network", "create", "bank")
	nfttest.Run(t, h.Namespace, adminTable)

	client := h.tenant("client", api.AttachRequest{Resolver: true})
	stranger := h.tenant("stranger", api.AttachRequest{})
	guarded := h.tenant("guarded", api.AttachRequest{AllowFrom: client.addr(0).String()})
	teller := h.tenant("teller", api.AttachRequest{Network: "bank"})
	safe := h.tenant("safe", api.AttachRequest{Network: "bank"})
	server := c.b.tenant("server", api.AttachRequest{Names: []string{"server"}, Service: "echo"})
	service := h.service("echo.weave.local", 1)[0].Addrs[0]

	connections := newSteadyTraffic(t)
	require.NoError(t, connections.Serve(server, echoPort))
	require.NoError(t, connections.Serve(guarded, echoPort))
	connections.Connect("to another host", client, netip.AddrPortFrom(server.addr(0), echoPort))
	connections.Connect("through a service", client, netip.AddrPortFrom(service, echoPort))
	connections.Connect("past an access list", client, netip.AddrPortFrom(guarded.addr(0), echoPort))

	lookups := newSteadyTraffic(t)
	lookups.Lookup(client, netip.AddrPortFrom(client.att.Resolver, 53), "server.weave.local", server.addr(0))

	s := newSentry(t)
	s.allow(byIsolation, datagram(teller, safe, 0))
	s.deny(byIsolation, datagram(stranger, safe, 0), datagram(teller, stranger, 0))
	s.allow(byLists, datagram(client, guarded, 0))
	s.deny(byLists, datagram(stranger, guarded, 0))

	play := func(name string, reload func(*testing.T), flows ...*steady.Traffic) {
		t.Run(name, func(t *testing.T) {
			c.enter(t)
			s.t = t
			day := ordinary.Begin(t, ordinary.Reload, name)

			// The first report waits until the flows work, and the second discards that time.
			c.awaitKernelForwarding()
			for _, traffic := range flows {
				takeReport(t, traffic, 0)
				takeReport(t, traffic, 0)
			}

			reload(t)
			s.observe(undamaged)
			c.awaitKernelForwarding()

			for _, traffic := range flows {
				recordTraffic(t, day, traffic)
			}
			day.Called("keep denied frames out", s.leaks())
			h.recordLastingProblems(day)
		})
	}

	play("one table", func(t *testing.T) { nfttest.Run(t, h.Namespace, tableReload) }, connections, lookups)
	play("uplink down and up", h.restartUplink, connections, lookups)

	// TestOrdinaryDayLookupInFlush has the lookups.
	play("flush, overlay connections", func(t *testing.T) {
		beforeDaemonReacts(t, h.daemon, func() {
			nfttest.Run(t, h.Namespace, flushingReload)
			s.observe(stoppedAndFlush)
		})
	}, connections)
}

// restartUplink does what ifdown and ifup do.
func (h *pathHost) restartUplink(t *testing.T) {
	require.NoError(t, h.Do(func() error {
		addrs, err := netlink.AddrList(nil, netlink.FAMILY_V4)
		if err != nil {
			return err
		}

		for _, addr := range addrs {
			if !addr.IP.Equal(h.public.AsSlice()) {
				continue
			}
			link, err := netlink.LinkByIndex(addr.LinkIndex)
			if err != nil {
				return err
			}
			return errors.Join(netlink.AddrDel(link, &addr), netlink.LinkSetDown(link), netlink.LinkSetUp(link), netlink.AddrAdd(link, &addr))
		}
		return fmt.Errorf("no device has %s", h.public)
	}))
}

// TestOrdinaryDayLookupInFlush sends a query at the worst moment of a firewall reload.
func TestOrdinaryDayLookupInFlush(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	if err := lab.Missing(lab.EBPF); err != nil {
		labtest.Unavailable(t, err)
	}

	for name, listen := range map[string]string{"flush, lookup": "", "flush, lookup at 0.0.0.0:53": "0.0.0.0:53"} {
		t.Run(name, func(t *testing.T) {
			day := ordinary.Begin(t, ordinary.Reload, name)

			h := newSharingHost(t)
			daemon := h.start("--dns-listen-address=" + listen)
			c, att := h.attachWeb()
			server := netip.AddrPortFrom(att.Resolver, 53)
			requireOverlayNames(t, c, server)

			socket, err := c.DialContext(t.Context(), "udp", server.String())
			require.NoError(t, err)
			defer socket.Close()

			beforeDaemonReacts(t, daemon, func() {
				nfttest.Run(t, h.Namespace, flushingReload)

				query := new(dns.Msg).SetQuestion("web.weave.local.", dns.TypeA)
				_, _, err := new(dns.Client).ExchangeWithConn(query, &dns.Conn{Conn: socket})
				if errors.Is(err, os.ErrDeadlineExceeded) {
					err = nil // a resolver would repeat the query
				}
				day.Called("look up web", err)
			})

			// The sink takes only UDP, so an attempt over TCP fails at once until the rules are back.
			began := time.Now()
			waitFor(t, func() bool {
				_, err := exchangeDNS(t, c, "tcp", server.String(), "web.weave.local.")
				return err == nil
			})
			requireOverlayNames(t, c, server)
			day.Waited("names resolve again", time.Since(began))
			h.recordLastingProblems(day)
		})
	}
}

func TestOrdinaryDayMasqueradingInReload(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()

	t.Run("one table", func(t *testing.T) {
		day := ordinary.Begin(t, ordinary.Reload, "one table, masqueraded connection")
		day.Called("download", downloadDuring(t, tableReload))
	})

	t.Run("flush", func(t *testing.T) {
		day := ordinary.Begin(t, ordinary.Reload, "flush, masqueraded connection")
		day.KnownFailure("a host without NAT rules resets masqueraded connections", ordinary.FailedCalls)
		day.Called("download", downloadDuring(t, flushingReload))
	})
}

// downloadDuring lets a server outside the overlay send data at the worst moment of a firewall reload.
func downloadDuring(t *testing.T, reload string) error {
	c := newEmptyCluster(t, dayPath)
	h := c.launch(c.newPublicHost("a"), "--expose")
	site := c.addSite(h, "isp", "203.0.113.1/24", partner).machine
	workload := h.tenant("client", api.AttachRequest{DefaultRoute: true})

	listener, err := site.Listen("tcp4", partner+":0")
	require.NoError(t, err)
	defer listener.Close()
	client, err := labtest.Dial(t.Context(), workload.Namespace, listener.Addr())
	require.NoError(t, err)
	defer client.Close()
	server, err := listener.Accept()
	require.NoError(t, err)
	defer server.Close()

	beforeDaemonReacts(t, h.daemon, func() {
		nfttest.Run(t, h.Namespace, reload)
		_, err = server.Write([]byte{1})
		require.NoError(t, err)

		// The client sends nothing, so only a reset ends this read early.
		require.NoError(t, server.SetReadDeadline(time.Now().Add(2*time.Second)))
		_, err = server.Read(make([]byte, 1))
	})

	if errors.Is(err, os.ErrDeadlineExceeded) {
		require.NoError(t, client.SetReadDeadline(time.Now().Add(waitAtMost)))
		_, err = client.Read(make([]byte, 1))
	}
	return err
}
