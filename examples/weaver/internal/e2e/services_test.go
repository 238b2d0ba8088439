package e2e

import (
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
)

// backend attaches a container that tells each TCP and UDP client on port 80 its own name and the
// client's address. It then echoes TCP data.
func (h *host) backend(name string, r api.AttachRequest) *tenant {
	c := h.tenant(name, r)
	greeting := func(client net.Addr) []byte {
		return fmt.Appendf(nil, "%s %s\n", name, netip.MustParseAddrPort(client.String()).Addr().Unmap())
	}
	for _, version := range []string{"4", "6"}[:len(c.att.Addresses)] {
		l, err := c.Listen("tcp"+version, ":80")
		require.NoError(h.t, err)
		p, err := c.ListenPacket("udp"+version, ":80")
		require.NoError(h.t, err)
		h.t.Cleanup(func() { _, _ = l.Close(), p.Close() })
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				go func() {
					defer conn.Close()
					_, _ = conn.Write(greeting(conn.RemoteAddr()))
					_, _ = io.Copy(struct{ io.Writer }{conn}, struct{ io.Reader }{conn}) // without a pipe for splice
				}()
			}
		}()
		go func() {
			for _, from, err := p.ReadFrom(make([]byte, 1)); err == nil; _, from, err = p.ReadFrom(make([]byte, 1)) {
				_, _ = p.WriteTo(greeting(from), from)
			}
		}()
	}
	return c
}

// service waits until a service has a number of backends, and returns it for each IP family.
func (h *host) service(name string, backends int) (list []network.Service) {
	h.t.Helper()
	waitFor(h.t, func() bool {
		list = slices.DeleteFunc(h.report().Services, func(s network.Service) bool { return s.Name != name })
		return len(list) > 0 && !slices.ContainsFunc(list, func(s network.Service) bool { return len(s.Addrs) == 0 || len(s.Backends) != backends })
	})
	return list
}

func (c *tenant) dial(network string, to netip.Addr) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), waitAtMost)
	defer cancel()
	return c.DialContext(ctx, network, netip.AddrPortFrom(to, 80).String())
}

// greeting reads what a backend sends first.
func greeting(conn net.Conn, wait time.Duration) (backend, client string) {
	buf := make([]byte, 100)
	_ = conn.SetReadDeadline(time.Now().Add(wait))
	n, _ := conn.Read(buf) // a timeout leaves the result empty
	backend, client, _ = strings.Cut(strings.TrimSpace(string(buf[:n])), " ")
	return backend, client
}

// spread opens TCP connections to an address, and counts them by backend.
func (c *tenant) spread(to netip.Addr, connections int) map[string]int {
	const workers = 8
	source := c.addr(slices.IndexFunc(c.att.Addresses, func(p netip.Prefix) bool { return p.Contains(to) })).String()
	counts := map[string]int{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for range connections / workers {
				conn, err := c.dial("tcp", to)
				if !assert.NoError(c.t, err) {
					return
				}
				backend, client := greeting(conn, waitAtMost)
				_ = conn.(*net.TCPConn).SetLinger(0) // leaves no port behind in TIME_WAIT
				if !assert.NoError(c.t, conn.Close()) || !assert.Equal(c.t, source, client) {
					return
				}
				mu.Lock()
				counts[backend]++
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return counts
}

// requireSpread starts the service web in the network of a client on a, with one backend on a and two on b.
// The connections of each IP version must be spread within seven standard deviations, which is 10% for
// 10,000 connections.
func requireSpread(t *testing.T, a, b *member, client *tenant, connections int) {
	t.Helper()
	for name, m := range map[string]*member{"web1": a, "web2": b, "web3": b} {
		m.backend(name, api.AttachRequest{Network: client.att.Network, Service: "web"})
	}
	web := "web." + client.att.Network + ".weave.local"
	waitFor(t, func() bool { return len(a.service(web, 3)) == len(client.att.Addresses) })
	for _, s := range a.service(web, 3) {
		// If b stalls, a suspects it and sends all connections to web1. Waiting for all backends before
		// each small batch keeps the resulting skew well below the tolerance.
		counts, batch := map[string]int{}, 8*max(connections/1000, 1)
		for left := connections; left > 0 && !t.Failed(); left -= batch {
			a.service(s.Name, 3)
			for name, n := range client.spread(s.Addrs[0], min(batch, left)) {
				counts[name] += n
			}
		}
		t.Log(s.Addrs[0], counts)
		for _, name := range []string{"web1", "web2", "web3"} {
			require.InDelta(t, connections/3, counts[name], 7*math.Sqrt(float64(connections)*2/9), "%s: %v", s.Addrs[0], counts)
		}
	}
}

// TestServices covers the life of a service in the default network. The host old runs the last release.
func TestServices(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	const flags, web = "--mode=bridged_vxlan --expose --no-dns=false --resolv-conf " + os.DevNull, "web.weave.local"
	m := tunnelHosts(t, "10.99.0.%d", flags+" --flow-records", flags, "released "+flags)
	a, b, old := m[0], m[1], m[2]
	awaitOverlay(t, "fastdp2", a, b)
	client := a.tenant("client", api.AttachRequest{DefaultRoute: true})
	require.Empty(t, nfttest.Run(t, client.Namespace, "list ruleset"))
	for says, name := range map[string]string{"invalid service name": "*", "not in the domain": "web.example.com"} {
		a.refuses(says, "attach", "--service", name, client.Path())
	}
	far := b.backend("far", api.AttachRequest{Service: " Web "})
	b.refuses("already a backend of "+web, "attach", "--service", "other", far.Path())
	virtual := a.service(web, 1)[0].Addrs[0]

	resolve := func(h *member, name string) (addrs []string) {
		waitFor(t, func() bool { return len(h.report().Bridge.Addresses) > 0 })
		server := netip.AddrPortFrom(h.report().Bridge.Addresses[0].Addr(), 53)
		if response := askDNS(t.Context(), h.container, server.String(), name, dns.TypeA); response != nil {
			for _, record := range response.Answer {
				addrs = append(addrs, record.(*dns.A).A.String())
			}
		}
		return addrs
	}
	own := []string{far.addr(0).String()}
	waitFor(t, func() bool { return slices.Equal(resolve(a, "web."), []string{virtual.String()}) })
	waitFor(t, func() bool { return slices.Equal(resolve(a, "tasks."+web+"."), own) })
	waitFor(t, func() bool { return slices.Equal(resolve(old, "web."), []string{virtual.String()}) })
	require.Contains(t, a.says("status"), fmt.Sprintf("%s at %s -> %s", web, virtual, far.addr(0)))
	waitFor(t, func() bool { // a host may be too slow to respond
		stdout, _, _ := a.weaver("trace", "client", "web")
		return strings.HasPrefix(stdout, "answered") && strings.Contains(stdout, fmt.Sprintf("service %s (%s) -> far", web, virtual))
	})

	stream, err := client.dial("tcp", virtual)
	require.NoError(t, err)
	defer stream.Close()
	name, _ := greeting(stream, waitAtMost)
	require.Equal(t, "far", name)
	flow, err := client.dial("udp", virtual)
	require.NoError(t, err)
	defer flow.Close()
	awaitFlow := func(backend string) {
		t.Helper()
		waitFor(t, func() bool {
			_, _ = flow.Write([]byte{0})
			name, _ := greeting(flow, time.Second)
			return name == backend
		})
	}
	awaitFlow("far")
	require.Equal(t, map[string]int{"far": 8}, far.spread(virtual, 8), "a backend reaches itself")
	waitFor(t, func() bool {
		stdout, _, _ := a.weaver("flows", "--to", "web")
		return strings.Contains(stdout, "via "+web)
	})

	// The kernel keeps forwarding without daemons. The last backend stays, although its host is silent.
	// A stall may have moved the link to sleeve, which needs the daemons, so wait for the tunnels first.
	awaitOverlay(t, "fastdp2", a, b)
	awaitOffloads(t, &member{host: a.host, container: client.Namespace}, &member{host: b.host, container: far.Namespace})
	end(t, b.daemon, syscall.SIGKILL)
	end(t, a.daemon, syscall.SIGTERM)
	a.daemon, b.daemon = nil, nil
	require.Equal(t, map[string]int{"far": 8}, client.spread(virtual, 8))
	a.run(a.program)
	require.Equal(t, virtual, a.service(web, 1)[0].Addrs[0])

	// A backend stays in use while its host forwards, even if there is another backend.
	b.run(b.program)
	awaitOverlay(t, "fastdp2", a, b)
	near := a.backend("near", api.AttachRequest{Service: "web"})
	a.service(web, 2)
	require.NoError(t, b.daemon.Process.Signal(syscall.SIGSTOP))
	time.Sleep(3 * time.Second) // a silent daemon is suspected within two seconds
	a.service(web, 2)

	// New connections and the UDP flow leave a host that no longer forwards.
	nfttest.Run(t, b.Namespace, "table ip outage { chain in { type filter hook prerouting priority raw; udp dport 6784 drop; }; }")
	require.Equal(t, []netip.Addr{near.addr(0)}, a.service(web, 1)[0].Backends)
	require.Equal(t, map[string]int{"near": 80}, client.spread(virtual, 80))
	awaitFlow("near")
	nfttest.Run(t, b.Namespace, "delete table ip outage")
	require.NoError(t, b.daemon.Process.Signal(syscall.SIGCONT))
	a.service(web, 2)

	// The TCP connection has survived the restarts of both daemons, and the suspicion.
	_, err = stream.Write([]byte("still far"))
	require.NoError(t, err)
	first, second := greeting(stream, waitAtMost)
	require.Equal(t, "still far", first+" "+second)

	// The rules can be saved and loaded. That briefly turns off connection tracking, so it comes last.
	nfttest.Reload(t, client.Namespace)
	a.says("detach", "--id", "near")
	awaitFlow("far")
	b.says("detach", "--id", "far")
	a.service(web, 0)
	_, err = client.dial("tcp", virtual)
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
	a.says("detach", "--id", "client")
	require.Empty(t, nfttest.Run(t, client.Namespace, "list ruleset"))
}
