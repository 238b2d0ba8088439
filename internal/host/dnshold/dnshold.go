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
package dnshold

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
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
}

func (a Addresses) sorted() Addresses {
	sorted := func(addrs []netip.Addr) []netip.Addr {
		return slices.Compact(slices.SortedFunc(slices.Values(addrs), netip.Addr.Compare))
	}
	return Addresses{
		Held:     sorted(a.Held),
		Shared:   sorted(a.Shared),
		Reserved: sorted(a.Reserved),
	}
}

func (a Addresses) equal(b Addresses) bool {
	return slices.Equal(a.Held, b.Held) && slices.Equal(a.Shared, b.Shared) && slices.Equal(a.Reserved, b.Reserved)
}

// A Keeper keeps the addresses of a name server in the rules. It is safe for concurrent use.
type Keeper struct {
	log   *slog.Logger
	write func(Addresses) error
	watch func(ctx context.Context, changed func()) error

	mu    sync.Mutex
	addrs Addresses
	err   error // of the last write
}

// NewKeeper returns a Keeper for the daemon with a bridge. It changes nothing until Set is called.
func NewKeeper(bridge string, log *slog.Logger) *Keeper {
	rules := newTable(tableName(bridge), lifetime)
	return &Keeper{
		log:   log,
		write: rules.write,
		watch: rules.watch,
	}
}

// Set replaces the server's addresses. The rules are in place when it returns, unless writing them has failed.
func (k *Keeper) Set(addrs Addresses) {
	addrs = addrs.sorted()

	k.mu.Lock()
	defer k.mu.Unlock()

	if !addrs.equal(k.addrs) {
		k.addrs = addrs
		k.apply()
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
// ctx is canceled. The rules stay.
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

	renew := time.NewTicker(renewInterval)
	defer renew.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-renew.C:
		case <-changed:
		}

		k.mu.Lock()
		if len(k.addrs.Held) > 0 {
			k.apply()
		}
		k.mu.Unlock()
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
