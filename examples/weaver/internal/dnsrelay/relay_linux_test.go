package dnsrelay

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	embedded = "127.0.0.11:53"
	// silence is how long a test waits to see that nothing arrives. The kernel refuses a query over loopback at once.
	silence = 50 * time.Millisecond
)

// rig is a container with an embedded DNS server, as Docker has it. Each server signs its responses with a label.
type rig struct {
	*lab.Host
	t        *testing.T
	ref      namespace.Ref
	table    *nft.Table
	handover *os.File // may be nil
}

func newRig(t *testing.T) *rig {
	h, err := labtest.New(t).Host("container")
	require.NoError(t, err)
	r := &rig{Host: h, t: t}
	r.ref, err = namespace.Identify(h.Path())
	require.NoError(t, err)
	ns, err := r.ref.Open()
	require.NoError(t, err)
	t.Cleanup(func() { ns.Close() })
	r.table = table(ns)
	r.serve(embedded, "embedded")
	return r
}

func (r *rig) serve(addr, label string) (port uint16) {
	conn, err := r.ListenPacket("udp", addr)
	require.NoError(r.t, err)
	r.t.Cleanup(func() { conn.Close() })
	go func() {
		_ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) { _, _ = w.Write(signed(query, label)) }))
	}()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
}

func signed(query *dns.Msg, label string) []byte {
	response := new(dns.Msg).SetReply(query)
	response.Extra = []dns.RR{&dns.TXT{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeTXT}, Txt: []string{label}}}
	raw, _ := response.Pack()
	return raw
}

func (r *rig) keepSockets() {
	var err error
	r.handover, err = handover.New()
	require.NoError(r.t, err)
	r.t.Cleanup(func() { r.handover.Close() })
}

func (r *rig) load() *handover.Store {
	files, err := handover.Load(r.handover, nil)
	require.NoError(r.t, err)
	r.t.Cleanup(func() { files.Close() })
	return files
}

// open starts the relay of a new run of the daemon. It passes the name "outside" on to the embedded server.
func (r *rig) open(label string) *Relay {
	return r.openWith(func(ctx context.Context, q *Query) []byte {
		if q.Name == "outside." {
			return q.Ask(ctx, q.Server)
		}
		return signed(q.msg, label)
	})
}

func (r *rig) openWith(respond func(context.Context, *Query) []byte) *Relay {
	relay, err := Open(Config{NetNS: r.ref, Server: netip.MustParseAddrPort(embedded).Addr(), Overlay: testOverlay, Files: r.load(), Respond: respond})
	require.NoError(r.t, err)
	return relay
}

// endLease does what the kernel does when the time is up.
func (r *rig) endLease() {
	require.NoError(r.t, r.table.Update(func(b *nft.Batch) { b.Delete(leaseSet, nftables.SetElement{Key: make([]byte, 4)}) }))
}

func (r *rig) hasZones() bool {
	err := r.Do(func() error { return nft.Try(nft.SetOriginalZone(1)) })
	require.True(r.t, err == nil || errors.Is(err, errors.ErrUnsupported), err)
	return err == nil
}

// socket is a client that keeps its socket, as nginx does.
type socket struct {
	*dns.Conn
	t *testing.T
}

func (r *rig) dial(network string) socket {
	conn, err := r.DialContext(r.t.Context(), network, embedded)
	require.NoError(r.t, err)
	r.t.Cleanup(func() { conn.Close() })
	return socket{&dns.Conn{Conn: conn}, r.t}
}

func (s socket) send(name string) {
	require.NoError(s.t, s.WriteMsg(new(dns.Msg).SetQuestion(name, dns.TypeA)))
}

func (s socket) receive() (label string) {
	s.t.Helper()
	require.NoError(s.t, s.SetReadDeadline(time.Now().Add(time.Minute)))
	response, err := s.ReadMsg()
	require.NoError(s.t, err)
	return response.Extra[0].(*dns.TXT).Txt[0]
}

func (s socket) ask(name string) (label string) {
	s.t.Helper()
	s.send(name)
	return s.receive()
}

func (s socket) requireSilence() {
	s.t.Helper()
	require.NoError(s.t, s.SetReadDeadline(time.Now().Add(silence)))
	_, err := s.ReadMsg()
	require.ErrorIs(s.t, err, os.ErrDeadlineExceeded)
}

// TestOutage follows long-lived sockets through a restart and a longer outage, without a process that keeps the relay's sockets.
func TestOutage(t *testing.T) {
	r := newRig(t)
	old := r.dial("udp")
	require.Equal(t, "embedded", old.ask("db."))
	relay := r.open("first")
	require.Equal(t, "first", old.ask("db."))
	require.Equal(t, "embedded", old.ask("outside."))
	require.Equal(t, "first", r.dial("tcp").ask("db."))

	t.Log("during the lease, queries are neither answered nor refused")
	relay.Suspend()
	during := r.dial("udp")
	for _, s := range []socket{old, during} {
		s.send("db.")
		s.requireSilence()
	}
	ctx, cancel := context.WithTimeout(t.Context(), silence)
	defer cancel()
	_, err := r.DialContext(ctx, "tcp", embedded)
	timedOut, _ := errors.AsType[net.Error](err)
	require.True(t, timedOut != nil && timedOut.Timeout(), err)

	relay = r.open("second")
	for _, s := range []socket{old, during, r.dial("tcp")} {
		require.Equal(t, "second", s.ask("db."))
	}

	t.Log("after the lease, the embedded server takes over")
	relay.Suspend()
	r.endLease()
	late := r.dial("udp")
	require.Equal(t, "embedded", late.ask("db."))
	if r.hasZones() {
		require.Equal(t, "embedded", old.ask("db."))
	}

	relay = r.open("third")
	for _, s := range []socket{old, during, late} {
		require.Equal(t, "third", s.ask("db."))
	}
	relay.Close()
	require.Equal(t, "embedded", r.dial("udp").ask("db."))
}

func TestKeptSockets(t *testing.T) {
	r := newRig(t)
	r.keepSockets()
	client := r.dial("udp")

	t.Log("a relay that stops answers the queries that it has read")
	var relay *Relay
	opened, read := make(chan struct{}), make(chan struct{})
	relay = r.openWith(func(_ context.Context, q *Query) []byte {
		<-opened
		close(read)
		<-relay.reading.Done()
		return signed(q.msg, "first")
	})
	close(opened)
	client.send("db.")
	<-read
	relay.Suspend()
	require.Equal(t, "first", client.receive())

	t.Log("the next run answers the queries that have arrived meanwhile")
	client.send("db.")
	client.requireSilence()
	relay = r.open("second")
	require.Equal(t, "second", client.receive())
	require.Equal(t, "second", r.dial("tcp").ask("db."))

	t.Log("it renews a lease that has ended")
	relay.Suspend()
	r.endLease()
	relay = r.open("third")
	require.Equal(t, "third", r.dial("udp").ask("db."))

	t.Log("it notices that the table is gone")
	_, err := r.table.Remove()
	require.NoError(t, err)
	require.False(t, relay.sockets.renewLease())
	relay.Suspend()
	relay = r.open("fourth")
	require.Equal(t, "fourth", client.ask("db."))

	t.Log("nothing waits for a daemon that will not return")
	relay.Suspend()
	require.NoError(t, Abandon(r.load()))
	require.Equal(t, "embedded", r.dial("udp").ask("db."))
	require.Empty(t, r.load().Unclaimed(""))

	r.open("fifth").Close()
	require.Empty(t, r.load().Unclaimed(""), "a kept socket would keep the namespace alive")
}

// TestWithoutZones uses the rules for kernels without conntrack zones.
func TestWithoutZones(t *testing.T) {
	r := newRig(t)
	client := r.dial("udp")
	relay := r.open("relay")
	defer relay.Close()
	relay.stopReading() // so that the lease is not renewed
	relay.running.Wait()
	r.endLease()
	require.Equal(t, "embedded", client.ask("db."))
	k, s, err := enter(relay.cfg)
	require.NoError(t, err)
	defer start(relay.cfg, k, s).Close()
	require.NoError(t, k.(*container).interceptWithoutZones(s.port()))
	require.Equal(t, "relay", client.ask("db."))
}

func TestTCPAnswersOutOfOrder(t *testing.T) {
	r, release := newRig(t), make(chan struct{})
	relay := r.openWith(func(ctx context.Context, q *Query) []byte {
		if q.Name == "slow." {
			select {
			case <-release:
			case <-ctx.Done():
			}
		}
		return signed(q.msg, q.Name)
	})
	defer relay.Close()
	client := r.dial("tcp")
	client.send("slow.")
	require.Equal(t, "fast.", client.ask("fast."))
	close(release)
	require.Equal(t, "slow.", client.receive())
}
