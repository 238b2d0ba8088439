// Package dnshold makes DNS clients wait for a name server that is restarting.
//
// The kernel refuses a query to a closed port, and the client's lookup then fails at once. The rules of
// this package drop the refusals, so the client repeats its query as if it had been lost. Queries
// themselves are never dropped, so any server that binds the port gets them. The addresses in the rules
// expire unless the daemon renews them, so no step is needed when it stops, and a crash is covered too.
package dnshold

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
)

const (
	// lifetime is how long an address stays in the rules after its last renewal. It matches the time for
	// which peers wait for an absent daemon.
	lifetime      = time.Minute
	renewInterval = lifetime / 4
)

// A Keeper keeps the addresses of a name server in the rules. It is safe for concurrent use.
type Keeper struct {
	log     *slog.Logger
	write   func([]netip.Addr) error
	addrs   atomic.Pointer[[]netip.Addr]
	changed chan struct{}
}

// NewKeeper returns a Keeper for the daemon with a bridge. It changes nothing until Run is called.
func NewKeeper(bridge string, log *slog.Logger) *Keeper {
	rules := &table{name: tableName(bridge), lifetime: lifetime}
	k := &Keeper{log: log, write: rules.write, changed: make(chan struct{}, 1)}
	k.addrs.Store(new([]netip.Addr))
	return k
}

func tableName(bridge string) string { return "overweave-hold-" + bridge }

// Set replaces the addresses at which the server listens on port 53. It does not block.
func (k *Keeper) Set(addrs []netip.Addr) {
	sorted := slices.Compact(slices.SortedFunc(slices.Values(addrs), netip.Addr.Compare))
	if previous := k.addrs.Swap(&sorted); !slices.Equal(*previous, sorted) {
		chans.Wake(k.changed)
	}
}

// Run renews the addresses until ctx is canceled, and then returns nil. The rules stay.
func (k *Keeper) Run(ctx context.Context) error {
	renew := time.NewTicker(renewInterval)
	defer renew.Stop()
	var written []netip.Addr
	failing := false
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-renew.C:
		case <-k.changed:
		}
		addrs := *k.addrs.Load()
		if slices.Equal(addrs, written) && (len(addrs) == 0 || ctx.Err() != nil) {
			continue
		}
		err := k.write(addrs)
		if err != nil && !failing && !errors.Is(err, errors.ErrUnsupported) {
			k.log.Warn("DNS queries may be refused during a restart", "err", err)
		}
		written, failing = addrs, err != nil
	}
	return nil
}
