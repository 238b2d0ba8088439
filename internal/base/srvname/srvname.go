// Package srvname resolves targets of the form _service._tcp.name (RFC 2782).
package srvname

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// maxLookups is how many hosts of one name are looked up at once.
	maxLookups = 16
	// patience is how long to wait for further hosts after a host has been resolved, so that one dead
	// name server does not hold back the other addresses.
	patience = 2 * time.Second
)

// Is reports whether a target is an SRV name. A target with a port is an ordinary host name.
func Is(target string) bool {
	labels := strings.SplitN(target, ".", 3)
	if len(labels) < 3 || labels[2] == "" || strings.Contains(target, ":") {
		return false
	}
	return len(labels[0]) > 1 && labels[0][0] == '_' && strings.EqualFold(labels[1], "_tcp")
}

// A Resolver looks up SRV records and the addresses of their hosts. It must be safe for concurrent use.
type Resolver interface {
	LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error)
	Resolve(ctx context.Context, host string) ([]netip.Addr, error)
}

// System is the Resolver of the operating system. Its value is "ip", "ip4" or "ip6".
type System string

// LookupSRV implements Resolver.
func (System) LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error) {
	return net.DefaultResolver.LookupSRV(ctx, service, proto, name)
}

// Resolve implements Resolver.
func (s System) Resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, string(s), host)
}

// Lookup returns the addresses of an SRV name in the order of its records. It skips the hosts that
// cannot be resolved, and returns at least one address or an error.
func Lookup(ctx context.Context, r Resolver, name string) ([]netip.AddrPort, error) {
	records, err := Records(ctx, r, name)
	if err != nil {
		return nil, err
	}

	found, errs := resolveHosts(ctx, r, records)
	if addrs := slices.Concat(found...); len(addrs) > 0 {
		return addrs, nil
	}

	// Callers keep the previous addresses during an outage, so an outage must not look like an empty name.
	for _, err := range errs {
		if dnsErr, ok := errors.AsType[*net.DNSError](err); err != nil && (!ok || !dnsErr.IsNotFound) {
			return nil, err
		}
	}
	return nil, &net.DNSError{Err: "no host in the SRV records has an address", Name: name, IsNotFound: true}
}

// Records returns at least one SRV record or an error. It leaves out the records that say that the
// service is not available.
func Records(ctx context.Context, r Resolver, name string) (usable []*net.SRV, err error) {
	_, records, err := r.LookupSRV(ctx, "", "", name)
	for _, record := range records {
		if record.Target != "." && record.Port != 0 {
			usable = append(usable, record)
		}
	}

	// If some records are malformed, package net returns the valid records together with an error.
	if len(usable) > 0 {
		return usable, nil
	}
	return nil, cmp.Or[error](err, &net.DNSError{Err: "no usable SRV records", Name: name, IsNotFound: true})
}

// resolveHosts returns the addresses and the error for each record.
func resolveHosts(ctx context.Context, r Resolver, records []*net.SRV) ([][]netip.AddrPort, []error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	giveUp := time.AfterFunc(patience, cancel)
	giveUp.Stop() // until the first success
	defer giveUp.Stop()

	found := make([][]netip.AddrPort, len(records))
	errs := make([]error, len(records))
	slots := make(chan struct{}, maxLookups)
	var lookups sync.WaitGroup
	for i, record := range records {
		slots <- struct{}{}
		lookups.Go(func() {
			defer func() { <-slots }()
			addrs, err := r.Resolve(ctx, record.Target)
			if err != nil {
				errs[i] = err
				return
			}

			giveUp.Reset(patience)
			for _, addr := range addrs {
				found[i] = append(found[i], netip.AddrPortFrom(addr.Unmap(), record.Port))
			}
		})
	}

	lookups.Wait()
	return found, errs
}
