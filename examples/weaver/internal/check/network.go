package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/probe"
	"github.com/overweave/overweave/examples/weaver/internal/stall"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/srvname"
	"github.com/overweave/overweave/internal/format/hostresolver"
	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/mesh"
)

const (
	connectTime = 3 * time.Second
	queryTime   = 2 * time.Second
)

// checkResolver checks that the name servers for other domains answer, and are not the DNS server of the daemon itself.
func checkResolver(ctx context.Context, c *Config) []Result {
	if c.ResolvConf == "" {
		return nil
	}
	conf, err := dns.ClientConfigFromFile(c.ResolvConf)
	if err != nil {
		return []Result{{Check: "resolver", State: Failed, Text: err.Error()}}
	}
	var servers []netip.AddrPort
	for _, text := range conf.Servers {
		if addr, err := netip.ParseAddr(text); err == nil {
			servers = append(servers, netip.AddrPortFrom(addr, 53))
		}
	}
	own := c.DNSListen
	if own == eachAddress && hostresolver.HasLocalServer() {
		own = overlayip.ResolverOnBridges
	}
	return checkServers(ctx, c, servers, own)
}

func checkServers(ctx context.Context, c *Config, servers []netip.AddrPort, own string) []Result {
	if len(servers) == 0 {
		return []Result{{Check: "resolver", State: Warning, Text: "no upstream name server is configured, so containers cannot resolve external names"}}
	}
	if others := slices.DeleteFunc(slices.Clone(servers), func(s netip.AddrPort) bool { return isOwn(s, own) }); len(others) > 0 {
		servers = others // the daemon skips its own addresses
	}
	for _, s := range servers {
		if isOwn(s, own) {
			return []Result{{Check: "resolver", State: Failed, Text: fmt.Sprintf("name server %s is weaver's own DNS server, so queries would loop; choose another file with --resolv-conf", s)}}
		}
		if err := query(ctx, s); err != nil && ctx.Err() != nil {
			return []Result{c.inconclusive("resolver", fmt.Sprintf("whether name server %s responds", s))}
		} else if err != nil {
			return []Result{{Check: "resolver", State: Warning, Text: fmt.Sprintf("name server %s does not respond: %v", s, err)}}
		}
	}
	return []Result{{Check: "resolver", State: OK, Text: "all upstream name servers respond"}}
}

// isOwn reports whether packets to s reach a socket on this host that listens at the given address.
func isOwn(s netip.AddrPort, listen string) bool {
	if listen == eachAddress { // the daemon takes the address if this host has it and no other server does
		return s.Addr().Is4() && s.Port() == 53 && !hostresolver.IsResolvedStub(s.Addr()) && isOwn(s, "0.0.0.0:53") && tryPort("udp4", s.String()) == nil
	}
	own, err := netip.ParseAddrPort(listen)
	if err != nil || own.Port() != s.Port() {
		return false
	}
	if !own.Addr().IsUnspecified() {
		return own.Addr() == s.Addr()
	}
	addrs, _ := net.InterfaceAddrs() // without them, only loopback addresses are recognized
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == s.Addr() {
			return true
		}
	}
	return s.Addr().IsLoopback()
}

func query(ctx context.Context, server netip.AddrPort) error {
	ctx, cancel := stall.WithTimeout(ctx, queryTime, nil)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "udp", server.String())
	if err != nil {
		return err
	}
	defer conn.Close()
	return probe.QueryDNS(ctx, conn, new(dns.Msg).SetQuestion(".", dns.TypeNS))
}

// checkPeers connects to the given peers.
func checkPeers(ctx context.Context, c *Config) []Result {
	results := make([][]Result, len(c.Peers))
	var wg sync.WaitGroup
	for i, p := range c.Peers {
		wg.Go(func() { results[i] = checkTarget(ctx, c, p) })
	}
	wg.Wait()
	return slices.Concat(results...)
}

// checkTarget checks a peer, or each host and port that an SRV name lists.
func checkTarget(ctx context.Context, c *Config, target string) []Result {
	if host := hosttarget.Split(target); !host.IsPlain() {
		return []Result{checkHostTarget(ctx, c, host)}
	}
	if !srvname.Is(target) {
		return []Result{checkPeer(ctx, c, target)}
	}

	resolving, cancel := stall.WithTimeout(ctx, connectTime, nil)
	defer cancel()
	records, err := srvname.Records(resolving, srvname.System("ip"), target)
	switch {
	case err == nil:
	case resolving.Err() != nil && !stall.Expired(resolving):
		return []Result{c.inconclusive("peer", "which hosts "+target+" lists")}
	default:
		return []Result{{Check: "peer", State: Failed, Text: fmt.Sprintf("cannot resolve %s: %v", target, err)}}
	}

	results := make([]Result, len(records))
	var wg sync.WaitGroup
	for i, r := range records {
		wg.Go(func() { results[i] = checkPeer(ctx, c, net.JoinHostPort(r.Target, strconv.Itoa(int(r.Port)))) })
	}
	wg.Wait()
	return results
}

// checkHostTarget checks the first address of a target that names its host, and then its alternate and
// its public address.
func checkHostTarget(ctx context.Context, c *Config, host hosttarget.Target) Result {
	first := checkPeer(ctx, c, host.Address)
	if first.State != OK && host.Alternate != "" {
		if alternate := checkPeer(ctx, c, host.Alternate); alternate.State == OK {
			return alternate
		}
	}
	if first.State == OK || host.Public == "" || c.Protection == nil || len(c.Protection.Passwords) == 0 {
		return first
	}

	// Like the daemon, the check offers only the PAKE at a public address.
	strict, protection := *c, *c.Protection
	protection.MinSecurity = mesh.SecurityPAKE
	strict.Protection = &protection
	return checkPeer(ctx, &strict, host.Public)
}

func checkPeer(ctx context.Context, c *Config, p string) Result {
	address := p
	if _, _, err := net.SplitHostPort(p); err != nil {
		address = net.JoinHostPort(strings.Trim(p, "[]"), strconv.Itoa(int(c.Port)))
	}
	dialing, cancel := stall.WithTimeout(ctx, connectTime, nil)
	defer cancel()
	began := time.Now()
	conn, err := new(net.Dialer).DialContext(dialing, "tcp", address)
	r := Result{Check: "peer", State: Failed}
	var dial *net.OpError
	var noName *net.DNSError
	switch {
	case err == nil:
		r.State, r.Text = OK, fmt.Sprintf("%s accepts TCP connections (%.1f ms)", address, time.Since(began).Seconds()*1000)
		r = checkPassword(ctx, c, conn, r)
	case dialing.Err() != nil && !stall.Expired(dialing):
		r = c.inconclusive("peer", "whether "+address+" accepts TCP connections")
	case errors.As(err, &noName) && dialing.Err() != nil:
		r.Text = "cannot resolve " + address + ": the name server does not respond"
	case errors.As(err, &noName):
		r.Text = fmt.Sprintf("cannot resolve %s: %v", address, noName)
	case errors.As(err, &dial) && errors.Is(err, unix.ECONNREFUSED) && isSelf(c, dial.Addr):
		r.State, r.Text = OK, address+" is this host"
	case errors.Is(err, unix.ECONNREFUSED):
		r.Text = address + " refuses TCP connections: no daemon is listening there, or a firewall rejects them"
	case dialing.Err() != nil:
		r.Text = address + " does not respond: the host is down, or a firewall drops the connection; run this check there too"
	default:
		r.Text = err.Error()
	}
	return r
}

// isSelf reports whether this host's daemon will listen at addr. Many clusters give every host the
// same peer list, so a host finds its own address in it.
func isSelf(c *Config, addr net.Addr) bool {
	tcp, ok := addr.(*net.TCPAddr)
	if !ok {
		return false
	}
	target := netip.AddrPortFrom(tcp.AddrPort().Addr().Unmap(), tcp.AddrPort().Port())
	return isOwn(target, netip.AddrPortFrom(cmp.Or(c.Host, netip.IPv4Unspecified()), c.Port).String())
}
