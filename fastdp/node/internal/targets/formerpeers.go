package targets

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/mesh"
)

const (
	maxFormerPeers = 16               // the number of addresses to store
	storePeers     = 10 * time.Minute // the interval at which they are stored
	aloneAtStart   = 5 * time.Second  // how long the configured peers are tried alone
)

// formerPeers are addresses of peers that were connected.
type formerPeers struct {
	Targets   []string // the list at that time; with another list, the host may belong to another cluster
	Addresses []string
	Leaves    []string `json:",omitempty"` // the Addresses that belong to leaves
}

// HasFormerPeers reports whether a previous run has stored the addresses of connected peers.
func HasFormerPeers(s *store.Store) bool {
	var last formerPeers
	return s.Get(store.KeyFormerPeers, &last) && len(last.Addresses) > 0
}

// KeepFormerPeers periodically stores the addresses of connected peers, and dials the stored
// addresses if no configured peer responds at startup. Without this, a rebooted host would stay
// isolated until a configured peer came back, because the rest of the cluster has forgotten the
// host.
func (l *List) KeepFormerPeers(ctx context.Context, log *slog.Logger) error {
	var last formerPeers
	l.store.Get(store.KeyFormerPeers, &last)
	targets := l.Current()
	patience := aloneAtStart
	if len(targets) == 0 {
		patience = 0 // there is no attempt to wait for, and the other hosts redial only after a backoff
	}
	alone, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if l.Router.WaitPeers(alone, 1) != nil && ctx.Err() == nil && len(last.Addresses) > 0 && slices.Equal(last.Targets, targets) {
		log.Info("no configured peer responds, trying former neighbours", "peers", last.Addresses)
		l.mu.Lock()
		l.former = last
		l.mu.Unlock()

		if err := l.Router.Connect(false, last.Addresses...); err != nil {
			return err
		}
		_ = l.Router.WaitPeers(ctx, 1) // the status reports the errors of the attempts
		// Replace the list, because Forget would also keep the mesh from redialling these neighbours.
		l.mu.Lock()
		_ = l.Router.Connect(true, l.Now...) // invalid targets were reported when they were added
		l.mu.Unlock()
	}
	save := func() {
		if now := l.connectedPeers(last.Addresses); len(now.Addresses) > 0 && !reflect.DeepEqual(now, last) {
			if err := l.store.Set(store.KeyFormerPeers, now); err != nil {
				log.Warn("peer addresses not stored", "err", err)
			}
			last = now
		}
	}
	// After a crash, a host without targets would otherwise have to wait until the other hosts redial.
	if len(targets) == 0 && l.Router.WaitPeers(ctx, 1) == nil && len(last.Addresses) == 0 {
		save()
	}
	for running := true; running; {
		running = backoff.Sleep(ctx, storePeers) == nil // the addresses are also stored when the node stops
		save()
	}
	return nil
}

// WorthReporting returns the router's targets without the former neighbours that are merely silent. The
// configured peers already show that this host is cut off, and often are the same hosts under their names.
func (l *List) WorthReporting(all []mesh.TargetStatus) []mesh.TargetStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.Now) == 0 {
		return all
	}
	return l.withoutSilent(all, l.former.Addresses)
}

// WithoutSilentLeaves returns the router's targets without the former neighbours that are leaves and do
// not answer. A leaf that is switched off is not a failed connection.
func (l *List) WithoutSilentLeaves(all []mesh.TargetStatus) []mesh.TargetStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.withoutSilent(all, l.former.Leaves)
}

// withoutSilent omits the targets at the given addresses, unless they have answered or are configured.
// The caller holds mu.
func (l *List) withoutSilent(all []mesh.TargetStatus, addresses []string) []mesh.TargetStatus {
	return slices.DeleteFunc(slices.Clone(all), func(t mesh.TargetStatus) bool {
		if t.Refused || t.State == "connected" || !slices.Contains(addresses, t.Address) {
			return false
		}

		host, _, _ := net.SplitHostPort(t.Address) // a stored address always has a port
		return !slices.Contains(l.Now, t.Address) && !slices.Contains(l.Now, host)
	})
}

// connectedPeers returns the addresses of connected peers. It prefers the addresses in last, to save writes.
func (l *List) connectedPeers(last []string) formerPeers {
	p := formerPeers{Targets: l.Current()}
	var others, leaves []string
	for _, c := range l.Router.Status().Connections {
		addr := c.Address
		if !c.Outbound { // the source port of an inbound connection is random
			addr = netip.AddrPortFrom(addr.Addr(), l.Router.Addr().Port())
		}
		if l.isForgotten(addr) {
			continue
		}
		if member, _ := l.Router.Member(c.Name); member.Leaf {
			leaves = append(leaves, addr.String())
		}
		if text := addr.String(); slices.Contains(last, text) {
			p.Addresses = append(p.Addresses, text)
		} else if !slices.Contains(p.Targets, text) {
			others = append(others, text)
		}
	}
	slices.Sort(p.Addresses)
	p.Addresses = append(p.Addresses, others[:min(len(others), max(0, maxFormerPeers-len(p.Addresses)))]...)

	for _, addr := range p.Addresses {
		if slices.Contains(leaves, addr) {
			p.Leaves = append(p.Leaves, addr)
		}
	}
	return p
}

// isForgotten reports whether the operator has forgotten the target at addr since the node started.
func (l *List) isForgotten(addr netip.AddrPort) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.forgotten[addr.String()] || l.forgotten[addr.Addr().String()]
}
