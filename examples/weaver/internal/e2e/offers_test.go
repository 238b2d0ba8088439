package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// echoOn echoes TCP connections and UDP datagrams at a port of all addresses of a namespace, until the test ends.
func echoOn(t *testing.T, ns *lab.Namespace, port int) {
	var l net.Listener
	var datagrams net.PacketConn
	require.NoError(t, ns.Do(func() (err error) {
		if l, err = net.Listen("tcp", fmt.Sprint(":", port)); err != nil {
			return err
		}
		datagrams, err = net.ListenPacket("udp", fmt.Sprint(":", port))
		return err
	}))
	t.Cleanup(func() { _, _ = l.Close(), datagrams.Close() })

	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			stop := context.AfterFunc(t.Context(), func() { _ = conn.Close() })
			go func() {
				defer stop()
				defer conn.Close()
				_, _ = io.Copy(conn, conn)
			}()
		}
	}()
	go func() {
		buf := make([]byte, 16)
		for {
			n, from, err := datagrams.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = datagrams.WriteTo(buf[:n], from)
		}
	}()
}

// echoesWithin reports whether a connection to echoOn returns a byte in time.
func echoesWithin(conn net.Conn, limit time.Duration) bool {
	_ = conn.SetDeadline(time.Now().Add(limit))
	_, _ = conn.Write([]byte{1}) // the read fails too
	_, err := conn.Read(make([]byte, 1))
	return err == nil
}

// TestHostOffers checks what the members of a named network reach on a host that is their resolver and gateway.
//
//	a: web, agent === job :b
func TestHostOffers(t *testing.T) {
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	a, b := connected(t)
	start := func(h *host, i int) *lab.Cmd {
		return h.start("--name", fmt.Sprint("0a::", i+1), "--nickname", "ab"[i:i+1], "--ipv6", "--dns-listen-address=bridges",
			"--ipalloc-init", "consensus=2", fmt.Sprint("10.0.0.", 2-i))
	}
	a.serveDNS()
	b.serveDNS()
	daemon := start(a, 0)
	start(b, 1)
	a.says("network", "create", "shop")

	web, agent, job := a.container("web"), a.container("agent"), b.container("job")
	webAddr := a.attach(api.AttachRequest{NetNS: web.Path(), Network: "shop", Names: []string{"web"}, Resolver: true, DefaultRoute: true}).Addresses[0]
	a.attach(api.AttachRequest{NetNS: agent.Path(), Network: "shop", DefaultRoute: true, AllowTo: "@host:7000,any:7001"})
	b.attach(api.AttachRequest{NetNS: job.Path(), Network: "shop", Names: []string{"job"}})
	var own []netip.Addr
	for _, att := range a.report().Attachments {
		if att.NetNS == "" {
			own = []netip.Addr{att.Addresses[0].Addr(), att.Addresses[1].Addr()}
		}
	}
	withLAN := []netip.Addr{own[0], own[1], netip.MustParseAddr("10.0.0.1")}
	echoOn(t, a.Namespace, 7000)
	echoOn(t, a.Namespace, 7001)
	echoOn(t, web, 80)

	// The attempts run together, because each attempt that is dropped takes the whole limit.
	const dropLimit = 300 * time.Millisecond
	expect := func(want bool, from *lab.Namespace, port uint16, addrs ...netip.Addr) {
		t.Helper()
		limit := dropLimit
		if want {
			limit = waitAtMost
		}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()

		results := map[string]chan bool{}
		for _, addr := range addrs {
			for _, network := range []string{"tcp", "udp"} {
				to, result := netip.AddrPortFrom(addr, port).String(), make(chan bool, 1)
				results[network+" to "+to] = result
				go func() {
					conn, err := from.DialContext(ctx, network, to)
					if err != nil {
						result <- false
						return
					}
					defer conn.Close()
					result <- echoesWithin(conn, limit)
				}()
			}
		}
		for what, result := range results {
			require.Equal(t, want, <-result, "%s from %s", what, from.Name())
		}
	}

	t.Log("the host offers DNS and ping, and gets replies")
	for _, addr := range own {
		b.awaitTrace("answered after", "job", addr.String())
		require.Equal(t, dns.RcodeSuccess, lookUpFrom(t, web, netip.AddrPortFrom(addr, 53).String(), "web.shop.weave.local.").Rcode)
	}
	expect(true, a.Namespace, 80, webAddr.Addr())
	require.NotContains(t, a.says("status", "problems"), "host-not-exposed")

	t.Log("only @host opens a port")
	expect(false, web, 7000, withLAN...)
	expect(false, job, 7000, own...)
	expect(true, agent, 7000, own...)
	expect(false, agent, 7001, withLAN...)
	b.awaitTrace("DROPPED at a, policy host's ports: the host is not exposed in network shop", "job", own[0].String()+":7000")
	a.awaitTrace("run weaver network expose shop", "web", "10.0.0.1:7000")

	t.Log("a flush opens nothing, even while the daemon is stopped")
	end(t, daemon, syscall.SIGTERM)
	nfttest.Reload(t, a.Namespace)
	require.NoError(t, a.Do(func() error {
		conn := &nftables.Conn{}
		conn.FlushRuleset()
		return conn.Flush()
	}))
	expect(false, web, 7000, withLAN...)
	daemon = start(a, 0)
	a.report()

	t.Log("network expose opens the host, and outlasts a restart")
	a.says("network", "expose", "shop")
	b.awaitTrace("answered after", "job", own[0].String())
	expect(true, job, 7000, own...)
	open, err := web.DialContext(t.Context(), "tcp", "10.0.0.1:7000")
	require.NoError(t, err)
	defer open.Close()
	end(t, daemon, syscall.SIGTERM)
	start(a, 0)
	a.attach(api.AttachRequest{NetNS: web.Path(), Network: "shop", Resolver: true})
	require.True(t, echoesWithin(open, waitAtMost))
	saved := filepath.Join(a.dir, "backup.yaml")
	require.NoError(t, os.WriteFile(saved, []byte(a.says("export")), 0o600))

	t.Log("network hide closes a host that stays as a gateway")
	a.says("network", "hide", "shop")
	require.False(t, echoesWithin(open, dropLimit))
	expect(false, web, 7000, withLAN...)
	a.refuses("gateway", "network", "hide", "shop")
	require.NoError(t, a.Do(func() error { // another program's change makes the daemon read its rules at once
		conn := &nftables.Conn{}
		conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "other"})
		return conn.Flush()
	}))
	a.awaitOutput("run weaver network expose shop", "status", "problems")

	t.Log("a backup opens it again")
	a.says("apply", "-f", saved)
	expect(true, web, 7000, own...)
}
