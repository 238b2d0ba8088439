// Package dnsrelay intercepts the DNS queries of a container, so that the container resolves the overlay's
// names without any DNS settings. The features for Docker and Podman decide how each query is answered.
//
// A relay has sockets on a loopback port in the container's network namespace, and an nftables table that
// redirects queries to that port. The table outlives the daemon, but applies only during a lease, which the
// relay renews. While the daemon restarts, queries therefore cannot reach a server that would deny the
// overlay's names or return other machines. They wait in the socket if another process keeps it open, and
// are dropped otherwise, so that the client repeats them. When the lease ends, queries go to their original
// destination again.
package dnsrelay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

const (
	// Lease is the longest time for which queries wait for a daemon that has stopped. It covers an upgrade and a
	// restart by the service manager. Even outside names do not resolve meanwhile, so it should not be longer.
	Lease = 20 * time.Second
	// renewInterval is also the time within which a relay restores a table that the container has deleted.
	renewInterval = 5 * time.Second
	// drainTime is how long Suspend waits for the responses to the queries that the relay has read.
	drainTime = time.Second

	// Mark exempts the relay's own packets from interception. The kernel clears the mark when a
	// packet leaves the namespace.
	Mark = 0x35

	// entryPrefix starts the names of the sockets in a handover.Store. A relay that resumes its sockets keeps
	// the table that it finds, so a release with other rules needs another prefix.
	entryPrefix = "dns-relay "
)

// Config configures a [Relay].
type Config struct {
	// NetNS is the container's network namespace.
	NetNS namespace.Ref
	// Server is the IPv4 address of the server whose queries are intercepted. If it is zero, the relay
	// intercepts all queries that would leave the namespace.
	Server netip.Addr
	// Overlay describes the names that [Query.Screen] protects.
	Overlay Overlay
	// Respond returns the response to a query, or nil for SERVFAIL. It is called concurrently.
	Respond func(context.Context, *Query) []byte
	// Files keeps the UDP sockets open across a restart of the daemon. It may be nil.
	Files *handover.Store
}

// A Relay serves the DNS queries of one container. The caller must call either Close or Suspend, once.
type Relay struct {
	cfg     Config
	kernel  kernel
	sockets *sockets
	claims  claims

	reading, answering         context.Context // the first ends before the second, and lets the relay drain
	stopReading, stopAnswering context.CancelFunc
	queries, conns             chan struct{} // semaphores
	running                    sync.WaitGroup
}

// kernel is the container's network namespace, as far as a relay uses it after its sockets are open.
type kernel interface {
	// dial connects from the namespace, because servers answer according to the client's address.
	dial(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error)
	// original returns the address to which a client sent a query that has arrived at a local address.
	original(protocol uint8, local, client netip.AddrPort) (netip.Addr, error)
	// subnets returns the subnets of the container's interfaces.
	subnets() []netip.Prefix
	// intercept writes the table that redirects queries to a port, and starts the lease.
	intercept(port uint16) error
	// release removes that table.
	release() error
	close()
}

// Open starts a relay. Queries are intercepted when it returns.
func Open(c Config) (*Relay, error) {
	k, s, err := enter(c)
	if err != nil {
		return nil, err
	}
	r := start(c, k, s)
	if !s.resumed || !s.renewLease() {
		err = r.intercept()
	}
	if err != nil {
		r.Close()
		return nil, err
	}
	r.running.Go(r.keepLease)
	return r, nil
}

// start serves the sockets.
func start(c Config, k kernel, s *sockets) *Relay {
	r := &Relay{cfg: c, kernel: k, sockets: s, queries: make(chan struct{}, maxQueries), conns: make(chan struct{}, maxConns)}
	r.answering, r.stopAnswering = context.WithCancel(context.Background())
	r.reading, r.stopReading = context.WithCancel(r.answering)
	for _, conn := range s.udp {
		r.running.Go(func() { r.serveUDP(conn) })
	}
	for _, l := range s.tcp {
		r.running.Go(func() { r.serveTCP(l) })
	}
	return r
}

func (r *Relay) intercept() error {
	if err := r.kernel.intercept(r.sockets.port()); err != nil {
		return err
	}
	r.sockets.renewLease() // the table may have had a lease that is about to end
	return nil
}

func (r *Relay) keepLease() {
	for backoff.Sleep(r.reading, renewInterval) == nil {
		if !r.sockets.renewLease() {
			_ = r.intercept() // the next round tries again
		}
	}
}

// Suspend stops the relay because the daemon is stopping. Queries wait for the next run until the lease ends.
func (r *Relay) Suspend() {
	r.stopReading()
	r.sockets.renewLease()
	late := time.AfterFunc(drainTime, r.stopAnswering)
	r.running.Wait()
	late.Stop()
	r.stopAnswering()
	r.sockets.close()
	r.kernel.close()
}

// Close stops the relay because the container has left the overlay. Queries go to their original
// destination at once.
func (r *Relay) Close() {
	r.stopAnswering()
	r.running.Wait()
	_ = r.kernel.release() // otherwise the table loses its effect when the lease ends
	r.cfg.Files.Drop(entryName(r.cfg.NetNS))
	r.sockets.close()
	r.kernel.close()
}

func entryName(ns namespace.Ref) string {
	return fmt.Sprintf("%s%d/%d:%s", entryPrefix, ns.Identity.Inode, ns.Identity.Cookie, ns.Path)
}

// DropUnused closes the sockets of the previous run that no relay has resumed. They would keep the
// namespaces of former containers alive.
func DropUnused(files *handover.Store) { files.Drop(files.Unclaimed(entryPrefix)...) }

// Abandon ends the leases of the relays whose sockets the previous run has left, because no daemon will return.
func Abandon(files *handover.Store) (err error) {
	for _, name := range files.Unclaimed(entryPrefix) {
		_, path, _ := strings.Cut(name, ":")
		if failed := removeTable(path); !errors.Is(failed, namespace.ErrNotFound) {
			err = errors.Join(err, failed)
		}
	}
	DropUnused(files)
	return err
}
