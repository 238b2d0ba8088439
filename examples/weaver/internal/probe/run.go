package probe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/stall"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	// maxPeers is the number of neighbours that are tested, so that the cost does not grow with the cluster.
	maxPeers = 4
	// defaultTimeout applies to a request without a timeout.
	defaultTimeout = 8 * time.Second
	// closeTime limits the wait for a neighbour to close its probe.
	closeTime = time.Second
	// testTime allows for two retransmissions of an ARP request or a SYN.
	testTime = 3500 * time.Millisecond
)

// Outcome is the verdict of a test.
type Outcome string

// The outcomes of a test.
const (
	Passed    Outcome = "passed"
	Lost      Outcome = "lost"
	LargeLost Outcome = "large packets lost"
	Skipped   Outcome = "skipped"

	late Outcome = "late" // reported as Skipped, with Result.Late
)

// Result is the result of one test.
type Result struct {
	Traffic traffic.Spec `json:"traffic"`
	Target  string       `json:"target,omitempty"` // a host's name or an address; empty for this host's bridge
	Outcome Outcome      `json:"outcome"`
	Reason  string       `json:"reason,omitempty"`  // why the test was skipped
	PeerMTU int          `json:"peerMTU,omitempty"` // of the target's containers, if known
	Network string       `json:"network,omitempty"` // the name of a named network; empty for the default network
	Service string       `json:"service,omitempty"` // the service's name if Target is a virtual address
	// Late is set if the test was skipped because the time ran out before it had a verdict.
	Late bool `json:"late,omitempty"`
	// Restricted is set if packets to a service were lost, and a backend has access rules for inbound connections.
	Restricted bool `json:"restricted,omitempty"`
	// StandIn is set if this host's containers have addresses, but the test had to use stand-in addresses.
	StandIn bool `json:"standIn,omitempty"`
}

// run holds the state of one call of Test in one network.
type run struct {
	*Service
	report api.Report
	// patience is how long to wait for a neighbour that may never respond, such as Weave Net.
	patience time.Duration
	collect  func(Result) // safe for concurrent use

	network network.Network // zero for the default network
	host    Exposure        // zero if the host has no address in the network
	probe   *hostnet.Probe
	own     []netip.Prefix
}

// Test runs all tests concurrently, and returns their results in a fixed order. A test reports a loss
// only if the daemons at both ends were running for testTime. Tests without a verdict by the timeout,
// which may be zero for the default, are [Result.Late].
func (s *Service) Test(ctx context.Context, timeout time.Duration) ([]Result, error) {
	timeout = cmp.Or(timeout, defaultTimeout)
	opening := ctx // without a probe there are no results, so the caller decides how long to wait for it
	ctx, cancel := context.WithTimeout(ctx, timeout-closeTime-closeTime/2)
	defer cancel()
	report := s.cfg.Report(api.Query{Bridge: true, Connections: true, Networks: true, Attachments: true, Services: true})
	r := &run{Service: s, report: report, patience: max(timeout/5, minPatience)}
	var mu sync.Mutex
	var results []Result
	r.collect = func(result Result) {
		mu.Lock()
		defer mu.Unlock()
		results = append(results, result)
	}

	r.host.Addresses = r.report.Bridge.Addresses
	p, e, err := s.openProbe(opening, r.probeConfig(), network.Network{}, r.patience)
	if err != nil {
		return nil, err
	}
	defer s.closeProbe(e.ID)
	r.probe, r.own = p, e.Addresses

	var wg sync.WaitGroup
	peers := r.choosePeers()
	wg.Go(func() { r.testAll(ctx, peers) })
	exposures := Exposures(r.report)
	for _, n := range chooseNetworks(joinedNetworks(r.report), exposures) {
		wg.Go(func() { r.testNetwork(ctx, n, exposures[n.ID], peers) })
	}
	wg.Go(func() { r.testDockerDNS(ctx) })
	wg.Wait()

	key := func(r Result) string {
		return fmt.Sprint(r.Network, "\x00", r.Traffic.Kind, "\x00", r.Service, "\x00", r.Target, "\x00", r.Traffic.IPv6)
	}
	slices.SortFunc(results, func(a, b Result) int { return cmp.Compare(key(a), key(b)) })
	return results, nil
}

func (r *run) add(result Result) {
	if result.Outcome == late {
		result.Outcome, result.Late, result.Reason = Skipped, true, "the time ran out"
	}
	result.Network = r.network.Name
	result.Traffic.Interface = r.host.Interface
	r.collect(result)
}

// probeConfig gives a probe its default routes via the host.
func (r *run) probeConfig() (c hostnet.ProbeConfig) {
	for _, addr := range r.host.Addresses {
		if addr.Addr().Is4() {
			c.Gateway = addr.Addr()
		} else if r.cfg.Pools().Range6().IsValid() {
			c.Gateway6 = addr.Addr()
		}
	}
	return c
}

// testAll runs the tests of one network: the host's DNS server and routing, and the way to other
// containers on this host, on some neighbours, and behind virtual addresses.
func (r *run) testAll(ctx context.Context, peers []mesh.ConnStatus) {
	var wg sync.WaitGroup
	for _, addr := range r.host.Addresses {
		if slices.ContainsFunc(r.own, func(own netip.Prefix) bool { return own.Contains(addr.Addr()) }) {
			wg.Go(func() { r.testDNS(ctx, r.probe, r.report.Bridge.Name, addr) })
		}
	}
	if len(peers) > 0 {
		wg.Go(func() { r.testRoute(ctx, peers[0]) })
	}

	for _, conn := range append([]mesh.ConnStatus{{Name: r.report.Router.Name}}, peers...) {
		wg.Go(func() { r.testPeer(ctx, conn) })
	}
	r.testServices(ctx)
	wg.Wait()
}

// choosePeers returns the neighbours whose names follow this host's name. If every host runs a check,
// the tests are thus spread evenly. Links that are not up are left to the check of the links.
func (r *run) choosePeers() []mesh.ConnStatus {
	list := slices.DeleteFunc(slices.Clone(r.report.Router.Connections), func(c mesh.ConnStatus) bool {
		return c.State == "pending" || c.State == "unreachable"
	})
	self := r.report.Router.Name
	slices.SortFunc(list, func(a, b mesh.ConnStatus) int { return cmp.Compare(uint64(a.Name-self), uint64(b.Name-self)) })
	return list[:min(len(list), maxPeers)]
}

// testPeer exchanges packets with a probe on a neighbour, or with a second probe on this host.
func (r *run) testPeer(ctx context.Context, conn mesh.ConnStatus) {
	result := Result{Traffic: traffic.Spec{Kind: traffic.Bridged, Bridge: r.report.Bridge.Name}}
	if conn.Name != r.report.Router.Name {
		result.Target = cmp.Or(conn.Nickname, conn.Name.String())
	}
	e, asked, errOpen := r.openAt(ctx, conn.Name)
	if errOpen != nil && ctx.Err() != nil {
		result.Outcome = late
		r.add(result)
		return
	}
	var responsive func(context.Context) bool
	if errOpen == nil {
		defer func() {
			closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTime)
			defer cancel()
			_ = r.cfg.RPC.Call(closing, conn.Name, methodClose, e.ID, nil) // otherwise the probe expires
		}()
		// The other daemon answers the echoes, so they cannot arrive while it is stalled. Closing an
		// unknown probe does nothing, and so serves as a ping.
		responsive = func(ctx context.Context) bool { return r.cfg.RPC.Call(ctx, conn.Name, methodClose, "", nil) == nil }
	}
	var targets []netip.Addr
	for _, addr := range e.Addresses {
		targets = append(targets, addr.Addr())
	}
	if r.network.ID != "" && !slices.ContainsFunc(targets, r.network.Contains) {
		if result.Target == "" { // a neighbour need not have members, or may run Weave Net
			result.Outcome, result.Reason = Skipped, fmt.Sprint(errOpen)
			r.add(result)
		}
		return
	}
	if errOpen != nil && r.cfg.Names != nil { // perhaps Weave Net: try its containers
		for _, entry := range r.cfg.Names.EntriesFrom(conn.Name) {
			targets = append(targets, entry.Addr)
		}
		slices.SortFunc(targets, netip.Addr.Compare) // each check tries the same container
	}
	var wg sync.WaitGroup
	for _, v6 := range []bool{false, true} {
		from, to, ok := r.sharedSubnet(targets, v6)
		if !ok && v6 && (result.Target != "" || r.network.ID != "" || !r.cfg.Pools().Range6().IsValid()) {
			continue
		}
		wg.Go(func() {
			result := result
			result.Traffic.IPv6, result.PeerMTU, result.Outcome = v6, e.MTU, Lost
			if ok {
				result.Outcome = r.echo(ctx, to, responsive)
			} else if errOpen == nil {
				result.Outcome, result.Reason = Skipped, "no address was allocated in time"
			}
			if errOpen == nil && ok && result.Outcome != Passed && time.Since(asked) >= lifetime {
				result.Outcome = late // the other probe may have expired
			}
			if !standIn.Contains(to) {
				result.Traffic.Subnet = from.Masked()
			} else {
				result.StandIn = slices.ContainsFunc(r.own, func(p netip.Prefix) bool { return p.Addr().Is4() && p != from })
			}
			if errors.Is(errOpen, errOutage) && result.Outcome == Lost { // the neighbour may only be stalled
				result.Outcome = late
			} else if errOpen != nil && result.Outcome == Lost { // a container may have a firewall of its own
				result.Outcome, result.Reason = Skipped, daemonrpc.Silence(errOpen)
			}
			r.add(result)
		})
	}
	wg.Wait()
}

// errOutage means that a neighbour did not respond while its link was down. The check of the links
// reports the cause.
var errOutage = errors.New("the link is down")

// openAt opens a probe on a host, and returns when it sent the successful request.
func (r *run) openAt(ctx context.Context, host peer.Name) (e endpoint, asked time.Time, err error) {
	if host != r.report.Router.Name { // this host may be slow, but unlike Weave Net it will respond
		var cancel context.CancelFunc
		ctx, cancel = stall.WithTimeout(ctx, r.patience, nil)
		defer cancel()
	}
	for {
		asked = time.Now()
		err = r.cfg.RPC.Call(ctx, host, methodOpen, openRequest{r.patience, r.network.ID}, &e)
		switch {
		case err != nil && stall.Expired(ctx):
			if r.cfg.RPC.Outage(host) != "" {
				return e, asked, errOutage
			}
			return e, asked, rpc.ErrNoAnswer
		case !errors.Is(err, rpc.ErrNoAnswer) || time.Since(asked) < daemonrpc.AnswerTime:
			return e, asked, err
		}
	}
}

// verdict returns the outcome of a test that has got no response within a timeout of package stall.
func verdict(ctx context.Context, expired Outcome) Outcome {
	if ctx.Err() != nil && !stall.Expired(ctx) {
		return late
	}
	return expired
}

// sharedSubnet returns the first of the targets that is in a subnet of the probe.
func (r *run) sharedSubnet(targets []netip.Addr, v6 bool) (from netip.Prefix, to netip.Addr, ok bool) {
	for _, to := range targets {
		if i := slices.IndexFunc(r.own, func(p netip.Prefix) bool { return p.Contains(to) }); i >= 0 && to.Is6() == v6 {
			return r.own[i], to, true
		}
	}
	return from, to, false
}

// echo sends a small packet, and a packet of the containers' MTU. responsive pings the daemon of the
// other probe. It is nil for an ordinary container, which responds that the port is closed.
func (r *run) echo(ctx context.Context, to netip.Addr, responsive func(context.Context) bool) Outcome {
	ctx, cancel := stall.WithTimeout(ctx, testTime, responsive)
	defer cancel()
	arrives := func(size int) bool {
		err := r.probe.Echo(ctx, to, size)
		return err == nil || responsive == nil && errors.Is(err, syscall.ECONNREFUSED)
	}
	small := make(chan bool, 1)
	go func() { small <- arrives(0) }()
	switch large, small := arrives(r.report.Bridge.MTU), <-small; {
	case large:
		return Passed
	case small:
		return verdict(ctx, LargeLost)
	}
	return verdict(ctx, Lost)
}

// dnsServer returns the DNS server's address and port, if it listens at an address of this host.
func (r *run) dnsServer(addr netip.Addr) (server netip.AddrPort, ok bool) {
	if r.report.DNS != nil {
		for _, a := range r.report.DNS.Server.Addresses {
			if a.Addr() == addr || a.Addr().IsUnspecified() && (addr.Is4() || a.Addr().Is6()) {
				return netip.AddrPortFrom(addr, a.Port()), true
			}
		}
	}
	return server, false
}

// testDNS queries the DNS server at the host's address on a bridge, over UDP and TCP.
func (r *run) testDNS(ctx context.Context, p *hostnet.Probe, bridge string, host netip.Prefix) {
	server, ok := r.dnsServer(host.Addr())
	if !ok {
		return
	}
	ctx, cancel := stall.WithTimeout(ctx, testTime, nil)
	defer cancel()
	answers := func(network string) bool {
		conn, err := p.Dial(ctx, network, server)
		if err != nil {
			return false
		}
		defer conn.Close()
		return QueryDNS(ctx, conn, new(dns.Msg).SetQuestion(r.report.DNS.Domain, dns.TypeSOA)) == nil
	}
	result := Result{Target: server.String(), Outcome: Passed}
	result.Traffic = traffic.Spec{Kind: traffic.ToDNS, Bridge: bridge, IPv6: host.Addr().Is6(), Subnet: host.Masked(), Port: server.Port()}
	if !answers("udp") || !answers("tcp") {
		result.Outcome = verdict(ctx, Lost)
	}
	r.add(result)
}

// QueryDNS repeats a query until the server responds, the connection fails or ctx is done.
func QueryDNS(ctx context.Context, conn net.Conn, query *dns.Msg) error {
	client := dns.Client{Timeout: 500 * time.Millisecond}
	for {
		_, _, err := client.ExchangeWithConn(query, &dns.Conn{Conn: conn})
		if !errors.Is(err, os.ErrDeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
}

// testDockerDNS queries the DNS server from Docker's bridge, as Docker's containers do. Docker allocates
// addresses in ascending order, so the probe borrows the highest address if nothing responds there.
func (r *run) testDockerDNS(ctx context.Context) {
	bridge := r.cfg.DockerBridge
	link, _ := device.Lookup(bridge) // most hosts have no such device
	addrs, _ := device.Addresses(bridge)
	if !link.Up || len(addrs) == 0 || bridge == r.report.Bridge.Name {
		return
	}
	host := addrs[0]
	last, mask := host.Addr().As4(), net.CIDRMask(host.Bits(), 32)
	for i := range last {
		last[i] |= ^mask[i]
	}
	addr := netip.AddrFrom4(last).Prev()
	if _, ok := r.dnsServer(host.Addr()); !ok || addr == host.Addr() || !host.Contains(addr) {
		return
	}
	if used, err := device.Answers(ctx, bridge, []netip.Addr{addr}); err != nil || len(used) > 0 {
		return
	}
	p, e, err := r.openProbe(ctx, hostnet.ProbeConfig{Bridge: bridge, Addresses: []netip.Prefix{netip.PrefixFrom(addr, host.Bits())}}, network.Network{}, 0)
	if err != nil {
		r.add(Result{Traffic: traffic.Spec{Kind: traffic.ToDNS}, Target: bridge, Outcome: verdict(ctx, Skipped), Reason: err.Error()})
		return
	}
	defer r.closeProbe(e.ID)
	r.testDNS(ctx, p, bridge, host)
}
