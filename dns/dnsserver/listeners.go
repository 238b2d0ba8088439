package dnsserver

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
)

// listeners tracks the sockets of a server. It is safe for concurrent use.
type listeners struct {
	fixed  *Sockets                         // may be nil
	wanted func() ([]netip.AddrPort, error) // may be nil
	listen func(addr string) (*Sockets, error)
	log    *slog.Logger
	addrs  atomic.Pointer[[]netip.AddrPort] // read for every forwarded query

	mu    sync.Mutex
	serve func(*Sockets) // nil unless the server is running
	bound map[netip.AddrPort]*Sockets
}

func (l *listeners) init(c Config, log *slog.Logger) {
	l.fixed, l.wanted, l.listen, l.log, l.bound = c.Sockets, c.Addresses, c.Listen, log, map[netip.AddrPort]*Sockets{}
	if l.listen == nil {
		l.listen = Listen
	}
	l.publish(nil)
}

// addresses returns the listen addresses. The caller must not modify the slice.
func (l *listeners) addresses() []netip.AddrPort { return *l.addrs.Load() }

// publish sets the result of addresses, given the addresses of the bound sockets.
func (l *listeners) publish(addrs []netip.AddrPort) {
	if l.fixed != nil {
		addrs = append([]netip.AddrPort{l.fixed.Addr()}, addrs...)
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

// interrupt stops the reading of queries, and makes later calls of rebind do nothing.
func (l *listeners) interrupt() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.serve = nil
	if l.fixed != nil {
		l.fixed.interrupt()
	}
	for _, sockets := range l.bound {
		sockets.interrupt()
	}
}

// close closes all sockets. It must follow interrupt.
func (l *listeners) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fixed != nil {
		_ = l.fixed.Close()
	}
	for _, sockets := range l.bound {
		_ = sockets.Close()
	}
	clear(l.bound)
	l.publish(nil)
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
	isWanted := make(map[netip.AddrPort]bool, len(wanted))
	for _, addr := range wanted {
		isWanted[addr] = true
	}
	var listening, closed, opened []netip.AddrPort
	for addr, sockets := range l.bound {
		if !isWanted[addr] {
			_ = sockets.Close()
			delete(l.bound, addr)
			closed = append(closed, addr)
		}
	}
	var errs []error
	for _, addr := range wanted {
		if !isWanted[addr] {
			continue
		}
		delete(isWanted, addr) // the address may be listed again
		if l.bound[addr] == nil {
			sockets, err := l.listen(addr.String())
			if err != nil {
				errs = append(errs, err)
				continue
			}
			l.bound[addr], opened = sockets, append(opened, addr)
		}
		listening = append(listening, addr)
	}
	l.publish(listening) // before serving, so that no query is forwarded to a new address
	for _, addr := range opened {
		l.serve(l.bound[addr])
	}
	l.logChange("DNS server stopped listening", closed)
	l.logChange("DNS server listening", opened)
	return errors.Join(errs...)
}

// logChange writes one message for all addresses, because a host may have hundreds.
func (l *listeners) logChange(message string, addrs []netip.AddrPort) {
	const maxLogged = 8
	if len(addrs) > 0 {
		l.log.Info(message, "addr", addrs[:min(len(addrs), maxLogged)], "count", len(addrs))
	}
}
