package dnsserver

import (
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// access decides which clients the server answers. It is safe for concurrent use.
type access struct {
	allow       []netip.Prefix        // Config.Allow
	allowClient func(netip.Addr) bool // Config.AllowClient
	allowZone   func(netip.Addr) bool // Config.AllowZone
	inRange     func(netip.Addr) bool // whether the zone is authoritative for an address
	log         *slog.Logger

	host   hostAddrs
	warned sync.Once
}

// isStranger reports whether a client of some sockets is a stranger, as the package comment defines it.
func (a *access) isStranger(client netip.Addr, via *Sockets) bool {
	// A program that names one of the host's addresses has chosen who can reach the server.
	if !via.wildcard {
		return false
	}
	if client.IsLoopback() || a.inRange(client) {
		return false
	}
	return !a.host.contains(client, time.Now())
}

// mayForward reports whether a client may resolve names outside the zone.
func (a *access) mayForward(client netip.Addr, stranger bool) bool {
	if a.allow == nil && a.allowClient == nil {
		return !stranger
	}
	if slices.ContainsFunc(a.allow, func(p netip.Prefix) bool { return p.Contains(client) }) {
		return true
	}
	return a.allowClient != nil && a.allowClient(client)
}

// mayUseZone reports whether a client may look up names in the zone.
func (a *access) mayUseZone(client netip.Addr, stranger bool) bool {
	if a.allowZone != nil {
		return a.mayForward(client, stranger) || a.allowZone(client)
	}
	if a.allowClient != nil {
		return a.mayForward(client, stranger)
	}
	if !stranger || a.mayForward(client, stranger) {
		return true
	}

	// The program's author may not know about this default. Log only once, because anyone can send queries.
	a.warned.Do(func() {
		a.log.Warn("DNS client refused; add its subnet to Config.Ranges or Config.Allow", "addr", client)
	})
	return false
}
