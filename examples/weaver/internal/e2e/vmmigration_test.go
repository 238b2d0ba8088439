package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
)

// checkLiveMigration migrates the guest of TestVirtualMachine from host a to host b and back, while a client on
// each host uses it. After a third migration it switches off host a, which gave the guest its address and lease.
func checkLiveMigration(c *pathCluster, vm *qemuProcess, guest api.Attachment, a, b *pathHost) {
	t, addr := c.t, guest.Addresses[0].Addr()
	c.addOutside(a, b)
	a.says("attach", "--tap", "--allow-from=client:80", "--allow-to=db/icmp,partner.example:80", guest.ID)
	vm.run("nc -ll -p 80 -e cat & until netstat -ltn | grep :80; do sleep 1; done")
	denied := c.hub.tenant("denied", api.AttachRequest{Network: guest.Network})
	var clients []*guestClient
	for _, h := range []*pathHost{a, b, c.hub} {
		client := h.tenant("client-"+h.nickname, api.AttachRequest{Network: guest.Network, Names: []string{"client"}, Resolver: true})
		waitFor(t, func() bool { return client.resolveAt(client.att.Resolver.String(), guestName) == addr.String() })
		if h != c.hub { // the daemon must have noticed the change of its resolv.conf
			waitFor(t, func() bool { return client.resolveAt(client.att.Resolver.String(), "partner.example.") == partner })
		}
		clients = append(clients, startGuestClient(t, client, addr))
	}

	requireServedBy := func(h *pathHost) {
		for _, client := range clients {
			require.NoError(t, echoByte(client.idle))
		}
		vm.run("ping -c 1 db")
		vm.run("ping -c 1 " + c.hub.addr.Addr().String()) // via the second card
		require.Contains(t, vm.run("nc partner.example 80 < /dev/null"), fmt.Sprint("outside ", h.public))
		vm.run("! ping -c 1 -W 1 " + denied.addr(0).String())
		require.Equal(t, "timeout", callSite(denied, addr.String()))
	}
	migrate := func(from, to *pathHost) {
		t.Logf("migration from %s to %s", from.nickname, to.nickname)
		owner := fmt.Sprint("--owner=", hypervisorUser)
		first := qemuArgs(to.says("attach", "--tap", "--incoming", owner, "--queues=2", guest.ID))
		second := qemuArgs(to.says("attach", "--tap", "--incoming", owner, "plain"))
		vm = vm.migrate(to.Namespace, append(first, second...))
		waitFor(t, func() bool {
			return !slices.ContainsFunc(from.report().Attachments, func(att api.Attachment) bool { return att.TAP })
		})
		waitFor(t, func() bool { return !slices.Contains(from.devices(), guest.Port) }) // once QEMU has exited
		requireServedBy(to)
	}
	migrate(a, b)
	migrate(b, a)
	migrate(a, b)

	t.Log("the first host is switched off")
	clients[0].stop()
	clients = clients[1:]
	end(t, a.daemon, syscall.SIGKILL)
	at(t, a, "eth0", netlink.LinkSetDown)
	for _, h := range []*pathHost{b, c.hub} {
		waitFor(t, func() bool { return len(h.report().Router.Peers) == 2 })
	}
	requireServedBy(b)
	vm.run("rm /eth0; kill -USR1 $(cat /eth0.pid); until grep -s search /eth0; do sleep 1; done")
	require.Contains(t, vm.run("cat /eth0"), fmt.Sprintf("renew %s routes 169.254.0.67/32 0.0.0.0 0.0.0.0/0 %s ", addr, guest.Gateway))
	for _, client := range clients {
		client.stop()
	}
}

// addOutside adds a machine that stands for the internet. It is the default router and the name server of the
// given hosts, and serves the partner's site.
func (c *pathCluster) addOutside(hosts ...*pathHost) *lab.Namespace {
	outside := c.newPublicHost("outside")
	configureLink(c.t, outside.Namespace, "lo", partner+"/32")
	serveSite(c.t, outside.Namespace, "outside", outside.public.String())
	for _, h := range hosts {
		routeVia(c.t, h.Namespace, "0.0.0.0/0", outside.public.String())
		setForwarding(c.t, h.Namespace, "1")
		h.writeFile(resolvConfName, fmt.Sprintln("nameserver", outside.public))
	}
	return outside.Namespace
}

const guestName = "vm.shop.weave.local."

// A guestClient keeps looking up guestName, and keeps one connection to the guest's echo server busy. Any error
// fails the test.
type guestClient struct {
	idle net.Conn // a second connection, which is silent during migrations
	stop func()
}

func startGuestClient(t *testing.T, from *tenant, guest netip.Addr) *guestClient {
	dial := func(network string, addr netip.Addr, port uint16) net.Conn {
		conn, err := from.DialContext(t.Context(), network, netip.AddrPortFrom(addr, port).String())
		require.NoError(t, err)
		context.AfterFunc(t.Context(), func() { _ = conn.Close() }) // after a failure, stop must not wait for the guest
		return conn
	}
	// BusyBox's nc has a short listen queue, so each connection must be accepted before the next is opened.
	idle := dial("tcp", guest, 80)
	require.NoError(t, echoByte(idle))
	busy := dial("tcp", guest, 80)
	require.NoError(t, echoByte(busy))
	resolver := dial("udp", from.att.Resolver, 53)

	var running sync.WaitGroup
	stopped := make(chan struct{})
	repeat := func(interval time.Duration, check func() error) {
		for assert.NoError(t, check(), from.att.ID) {
			select {
			case <-time.After(interval):
			case <-stopped:
				return
			}
		}
	}
	running.Go(func() { repeat(100*time.Millisecond, func() error { return echoByte(busy) }) })
	running.Go(func() { repeat(10*time.Millisecond, func() error { return lookUpGuest(resolver, guest) }) })
	stop := sync.OnceFunc(func() {
		close(stopped)
		running.Wait()
	})
	t.Cleanup(stop)
	return &guestClient{idle: idle, stop: stop}
}

// echoByte sends a byte to an echo server, and waits for it to return.
func echoByte(conn net.Conn) error {
	_ = conn.SetDeadline(time.Now().Add(waitAtMost))
	data := []byte{0}
	if _, err := conn.Write(data); err != nil {
		return err
	}
	_, err := io.ReadFull(conn, data)
	return err
}

// lookUpGuest sends a single query for guestName, and returns an error unless the answer is the wanted address.
func lookUpGuest(resolver net.Conn, want netip.Addr) error {
	client := dns.Client{Timeout: waitAtMost}
	response, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(guestName, dns.TypeA), &dns.Conn{Conn: resolver})
	if err != nil {
		return err
	}
	if len(response.Answer) != 1 || dns.Field(response.Answer[0], 1) != want.String() {
		return fmt.Errorf("look up %s: want %s, got %v", guestName, want, response)
	}
	return nil
}
