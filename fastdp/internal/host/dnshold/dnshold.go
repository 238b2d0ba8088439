// Package dnshold holds port 53 for a name server with nftables rules instead of with a socket.
//
// The rules make clients wait for a server that is restarting. The kernel refuses a query to a closed
// port, and the client's lookup then fails at once. The rules drop the refusals, so the client repeats
// its query as if it had been lost. Queries to port 53 are never dropped, so any server that binds the
// port gets them.
//
// The rules also let the server share the port. A socket on port 53 of any address keeps other programs
// from binding the wildcard address, as dnsmasq and "docker run -p 53:53" do. The server therefore binds
// [SocketPort], and the rules change the port of its packets. Clients, firewalls and conntrack see only
// port 53.
//
// The addresses in the rules expire unless the daemon renews them, so no step is needed when it stops,
// and a crash is covered too.
//
// A firewall reload that flushes the ruleset removes the rules, and restoring them takes tens of milliseconds.
// A sink outside nftables discards the queries for reserved addresses meanwhile, so clients repeat those too.
// A table with the owner flag would survive the flush, but a saved ruleset that contains such a table does
// not load while the daemon runs.
package dnshold

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// SocketPort is the port that a server binds in order to share port 53. No service uses it. It is
	// privileged like port 53, because the rules outlive the server, and pass the queries to whoever binds it.
	SocketPort = 253

	// lifetime is how long an address stays in the rules after its last renewal. It matches the time for
	// which peers wait for an absent daemon.
	lifetime      = time.Minute
	renewInterval = lifetime / 4
)

// Addresses describes where a name server listens.
type Addresses struct {
	// Held are all addresses at which the server answers on port 53.
	Held []netip.Addr

	// Shared are the addresses at which the server's sockets are bound to SocketPort. The server gets
	// the queries for such an address only while no other socket would receive them.
	Shared []netip.Addr

	// Reserved are the addresses in Shared whose queries the server gets in any case, even if another
	// program has bound port 53 or publishes it with destination NAT.
	Reserved []netip.Addr

	// Docker are the addresses in Shared that belong to the device DockerBridge. Access rules let every
	// workload query these addresses, and rely on the server to screen the names. Another socket therefore
	// gets only the queries from that device and from the host, until the server gives the address up.
	Docker       []netip.Addr
	DockerBridge string
}

func (a Addresses) sorted() Addresses {
	sorted := func(addrs []netip.Addr) []netip.Addr {
		return slices.Compact(slices.SortedFunc(slices.Values(addrs), netip.Addr.Compare))
	}
	return Addresses{
		Held:         sorted(a.Held),
		Shared:       sorted(a.Shared),
		Reserved:     sorted(a.Reserved),
		Docker:       sorted(a.Docker),
		DockerBridge: a.DockerBridge,
	}
}

func (a Addresses) equal(b Addresses) bool {
	return slices.Equal(a.Held, b.Held) &&
		slices.Equal(a.Shared, b.Shared) &&
		slices.Equal(a.Reserved, b.Reserved) &&
		slices.Equal(a.Docker, b.Docker) &&
		a.DockerBridge == b.DockerBridge
}

// A Keeper keeps the addresses of a name server in the rules. It is safe for concurrent use.
type Keeper struct {
	log     *slog.Logger
	write   func(Addresses) error
	watch   func(ctx context.Context, changed func()) error
	updated chan struct{} // wakes Run after Set has changed the addresses

	mu    sync.Mutex
	addrs Addresses
	isSet bool  // Set has been called, so the rules of a previous run have been replaced
	err   error // of the last write
}

// NewKeeper returns a Keeper for the daemon with a bridge. It changes nothing until Set is called.
func NewKeeper(bridge string, log *slog.Logger) *Keeper {
	rules := newTable(tableName(bridge), lifetime)
	return &Keeper{
		log:     log,
		write:   rules.write,
		watch:   rules.watch,
		updated: make(chan struct{}, 1),
	}
}

// Set replaces the server's addresses. The rules are in place when it returns, unless writing them has failed.
func (k *Keeper) Set(addrs Addresses) {
	addrs = addrs.sorted()

	k.mu.Lock()
	defer k.mu.Unlock()

	if !k.isSet || !addrs.equal(k.addrs) {
		k.isSet = true
		k.addrs = addrs
		k.apply()
		chans.Wake(k.updated)
	}
}

// Err returns an error if the shared addresses get no queries because the rules could not be written.
func (k *Keeper) Err() error {
	k.mu.Lock()
	defer k.mu.Unlock()

	if len(k.addrs.Shared) == 0 {
		return nil
	}
	return k.err
}

// Run renews the addresses, and restores the rules when another program changes them. It returns nil when
// ctx is canceled. The rules stay, but the sink ends.
func (k *Keeper) Run(ctx context.Context) error {
	changed := make(chan struct{}, 1)
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		// Without notifications, the next renewal restores the rules.
		if err := k.watch(ctx, func() { chans.Wake(changed) }); err != nil {
			k.log.Debug("cannot watch the DNS server's rules", "err", err)
		}
	})

	var queries sink
	defer queries.close()

	renew := time.NewTicker(renewInterval)
	defer renew.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-renew.C:
			k.renew()
		case <-changed:
			k.renew()
		case <-k.updated:
			if err := queries.set(k.reserved()); err != nil {
				k.log.Debug("DNS queries will be refused during a firewall flush", "err", err)
			}
		}
	}
}

func (k *Keeper) reserved() []netip.Addr {
	k.mu.Lock()
	defer k.mu.Unlock()

	return k.addrs.Reserved
}

func (k *Keeper) renew() {
	k.mu.Lock()
	defer k.mu.Unlock()

	if len(k.addrs.Held) > 0 {
		k.apply()
	}
}

// apply writes the rules. The caller must hold k.mu.
func (k *Keeper) apply() {
	err := k.write(k.addrs)
	if err != nil && k.err == nil && !errors.Is(err, errors.ErrUnsupported) {
		k.log.Warn("cannot write the DNS server's rules", "err", err)
	}
	k.err = err
}
