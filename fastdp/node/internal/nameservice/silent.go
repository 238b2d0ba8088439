package nameservice

import (
	"context"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
)

// A server on the wildcard address gets the address of Docker's bridge, but may ignore the queries there, as
// dnsmasq does with --interface. That is only reported: a DNS filter that is starting is silent too, and
// taking the address back would bypass it.

// findSilentServers queries each address that was left to another server, until that server has responded once.
func (n *Service) findSilentServers(ctx context.Context) error {
	l := &n.listening
	var confirmed []netip.Addr

	for backoff.Sleep(ctx, otherServersPoll) == nil {
		l.mu.Lock()
		docker, others := slices.Clone(l.docker), l.others
		l.mu.Unlock()

		var responsive, silent []netip.Addr
		for _, addr := range docker {
			switch {
			case !others.receive(addr):
			case slices.Contains(confirmed, addr) || responds(ctx, addr):
				responsive = append(responsive, addr)
			default:
				silent = append(silent, addr)
			}
		}
		confirmed = responsive

		l.mu.Lock()
		l.silent = silent
		l.mu.Unlock()
	}
	return nil
}

// responds reports whether a server sends any response to a query that needs no upstream server.
func responds(ctx context.Context, addr netip.Addr) bool {
	query := new(dns.Msg).SetQuestion("localhost.", dns.TypeA)
	server := netip.AddrPortFrom(addr, overlayip.ResolverPort)

	var client dns.Client
	conn, err := client.DialContext(ctx, server.String())
	if err != nil {
		return false
	}
	defer conn.Close()

	// The client honours only a context's deadline, and a silent server must not delay a restart.
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	_, _, err = client.ExchangeWithConn(query, conn)
	return err == nil
}

// silentServers returns the results of findSilentServers as warnings. The caller must hold l.mu.
func (l *listening) silentServers() (list []problem.Problem) {
	for _, addr := range l.silent {
		p := problem.DNSNotListening.New(addr.String(), "another program holds port 53 of Docker's bridge address %s, but does not answer there", addr)
		p.Warning = true
		list = append(list, p)
	}
	return list
}
