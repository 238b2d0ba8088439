package flowrecords

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// The add-on may list Services but not watch them. They are listed when a connection uses an
	// unknown address, at most every listPause, and when a list in use is older than listLifetime.
	listPause    = 10 * time.Second
	listLifetime = 5 * time.Minute
	listTimeout  = 30 * time.Second
	maxUnknown   = 1024
)

// services caches the names of Kubernetes Services. It is safe for concurrent use.
type services struct {
	list func(context.Context) (map[netip.AddrPort]string, error) // nil outside Kubernetes
	log  *slog.Logger
	wake chan struct{}

	mu      sync.Mutex
	names   map[netip.AddrPort]string
	listed  time.Time
	unknown map[netip.AddrPort]bool // have caused a listing already; host ports, for example, never get a name
}

func newServices(list func(context.Context) (map[netip.AddrPort]string, error), log *slog.Logger) *services {
	return &services{list: list, log: log, wake: make(chan struct{}, 1), unknown: map[netip.AddrPort]bool{}}
}

// name returns the name of the Service with an address, or "" if it is not known yet. It does not block.
func (s *services) name(addr netip.AddrPort) string {
	if s.list == nil || !addr.IsValid() {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	name := cmp.Or(s.names[addr], s.names[netip.AddrPortFrom(netip.Addr{}, addr.Port())])
	isNew := name == "" && !s.unknown[addr] && len(s.unknown) < maxUnknown
	if isNew {
		s.unknown[addr] = true
	}
	if isNew || time.Since(s.listed) > listLifetime {
		chans.Wake(s.wake)
	}
	return name
}

func (s *services) run(ctx context.Context) error {
	for failed := false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-s.wake:
		}
		limited, cancel := context.WithTimeout(ctx, listTimeout)
		names, err := s.list(limited)
		cancel()
		if err != nil && !failed && ctx.Err() == nil {
			s.log.Warn("flow records lack the names of Services", "err", err)
		}
		s.mu.Lock()
		if failed = err != nil; failed || time.Since(s.listed) > listLifetime {
			clear(s.unknown)
		}
		if !failed {
			s.names, s.listed = names, time.Now()
		}
		s.mu.Unlock()
		_ = backoff.Sleep(ctx, listPause)
	}
}
