package dnsserver

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
)

// listeners tracks the sockets of a server. It is safe for concurrent use.
type listeners struct {
	fixed  *Sockets                         // may be nil
	wanted func() ([]netip.AddrPort, error) // may be nil
	log    *slog.Logger
	addrs  atomic.Pointer[[]netip.AddrPort] // read for every forwarded query

	mu    sync.Mutex
	serve func(*Sockets) // nil unless the server is running
	bound map[netip.AddrPort]*Sockets
	order []netip.AddrPort // the last result of wanted
}

func (l *listeners) init(fixed *Sockets, wanted func() ([]netip.AddrPort, error), log *slog.Logger) {
	l.fixed, l.wanted, l.log, l.bound = fixed, wanted, log, map[netip.AddrPort]*Sockets{}
	l.publish()
}

// addresses returns the listen addresses. The caller must not modify the slice.
func (l *listeners) addresses() []netip.AddrPort { return *l.addrs.Load() }

func (l *listeners) publish() {
	addrs := slices.SortedFunc(maps.Keys(l.bound), func(a, b netip.AddrPort) int {
		return slices.Index(l.order, a) - slices.Index(l.order, b)
	})
	if l.fixed != nil {
		addrs = slices.Insert(addrs, 0, l.fixed.Addr())
	}
	l.addrs.Store(&addrs)
}

// start calls serve for the fixed sockets, and arranges for rebind to call it for new sockets.
func (l *listeners) start(serve func(*Sockets)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.serve = serve
	if l.fixed != nil {
		serve(l.fixed)
	}
}

// stop closes all sockets.
func (l *listeners) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.serve = nil
	if l.fixed != nil {
		_ = l.fixed.Close()
	}
	for _, sockets := range l.bound {
		_ = sockets.Close()
	}
	clear(l.bound)
	l.publish()
}

func (l *listeners) rebind() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.serve == nil || l.wanted == nil {
		return nil
	}
	wanted, err := l.wanted()
	if err != nil {
		return fmt.Errorf("dnsserver: list addresses: %w", err)
	}
	l.order = wanted
	for addr, sockets := range l.bound {
		if !slices.Contains(wanted, addr) {
			_ = sockets.Close()
			delete(l.bound, addr)
			l.publish()
			l.log.Info("DNS server stopped listening", "addr", addr)
		}
	}
	var errs []error
	for _, addr := range wanted {
		if l.bound[addr] != nil {
			continue
		}
		sockets, err := Listen(addr.String())
		if err != nil {
			errs = append(errs, err)
			continue
		}
		l.bound[addr] = sockets
		l.publish() // before serving, so that no query is forwarded to the new address
		l.serve(sockets)
		l.log.Info("DNS server listening", "addr", addr)
	}
	return errors.Join(errs...)
}
