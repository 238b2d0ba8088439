package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/ipam/network"
)

const (
	denseQueries = 2000
	flowPort     = 7
	flowTimeout  = 10 * time.Millisecond // the resolution with which flows are timed
)

func millis(d time.Duration) float64 { return d.Seconds() * 1000 }

func (s *denseSite) cpu() time.Duration { return processCPU(s.measured.Pid) }

// awaitQuiet waits until the daemon has finished the work that follows a request.
func (s *denseSite) awaitQuiet(ctx context.Context) error {
	return awaitQuiet(ctx, s.cpu, quietWindow)
}

// measure returns the cost of an operation. The daemon must be quiet.
func (s *denseSite) measure(ctx context.Context, operation func() error) (opCost, error) {
	began, before := time.Now(), s.cpu()
	if err := operation(); err != nil {
		return opCost{}, err
	}
	took := time.Since(began)
	err := s.awaitQuiet(ctx)
	return opCost{millis(took), millis(s.cpu() - before)}, err
}

// compare returns the mean costs of a request and of the equivalent CNI command, for ten workloads. The
// two alternate, so that other load on the machine affects both alike.
func (s *denseSite) compare(ctx context.Context, first int, request func(context.Context, int) error, command string) (mean comparedCost, err error) {
	add := func(mean *opCost, c opCost) {
		mean.Millis += c.Millis / groupSize
		mean.CPUMillis += c.CPUMillis / groupSize
	}
	err = s.awaitQuiet(ctx)
	for n := first; n < first+groupSize && err == nil; n++ {
		weaver, errWeaver := s.measure(ctx, func() error { return request(ctx, n) })
		plugins, errPlugins := s.runPlugins(ctx, command, n)
		add(&mean.Weaver, weaver)
		add(&mean.CNI, plugins)
		err = errors.Join(errWeaver, errPlugins)
	}
	return mean, err
}

// measureRules attaches a group of workloads again, in turns without and with rules, and returns the median costs.
func (s *denseSite) measureRules(ctx context.Context, first int) (restricted, open opCost, err error) {
	var wall, cpu [2][]float64
	choices := [2]string{"", s.rules}
	for round := range 4 * groupSize {
		n, side := first+round/2%groupSize, round%2
		if err := errors.Join(s.detach(ctx, n), s.awaitQuiet(ctx)); err != nil {
			return restricted, open, err
		}
		s.rules = choices[side]
		cost, err := s.measure(ctx, func() error { return s.attach(ctx, n) })
		if err != nil {
			return restricted, open, err
		}
		wall[side], cpu[side] = append(wall[side], cost.Millis), append(cpu[side], cost.CPUMillis)
	}
	return opCost{stats.Median(wall[1]), stats.Median(cpu[1])}, opCost{stats.Median(wall[0]), stats.Median(cpu[0])}, nil
}

// measureIdle returns the daemon's share of a core in percent.
func (s *denseSite) measureIdle(ctx context.Context) (float64, error) {
	if err := errors.Join(s.reach(ctx), pause(ctx, s.idle)); err != nil { // new workloads send multicast reports for a while
		return 0, err
	}
	before := s.cpu()
	err := pause(ctx, s.idle)
	return 100 * (s.cpu() - before).Seconds() / s.idle.Seconds(), err
}

// measureQueries returns the daemon's CPU time in microseconds when one workload looks up another.
func (s *denseSite) measureQueries(ctx context.Context) (float64, error) {
	report, err := s.clients[0].Report(ctx)
	server := report.Bridge.Addresses
	if err == nil && s.layout != layoutPlain {
		server, err = s.clients[0].ExposeNetwork(ctx, s.network(0))
	}
	if err := errors.Join(err, s.awaitQuiet(ctx)); err != nil {
		return 0, err
	}
	conn, err := s.workloads[0].DialContext(ctx, "udp4", netip.AddrPortFrom(server[0].Addr(), 53).String())
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	before := s.cpu()
	for range denseQueries {
		if err := resolve(conn, s.workloads[5].Name()); err != nil {
			return 0, err
		}
	}
	return 1000 * millis(s.cpu()-before) / denseQueries, nil
}

// addressQuery returns a query for the IPv4 addresses of a name in the overlay's domain.
func addressQuery(label string) ([]byte, error) {
	question := dnsmessage.Question{Name: dnsmessage.MustNewName(qualified(label)), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}
	return (&dnsmessage.Message{Questions: []dnsmessage.Question{question}}).Pack()
}

// checkAnswer returns an error unless a DNS response has an answer.
func checkAnswer(response []byte) error {
	if len(response) < 12 || binary.BigEndian.Uint16(response[6:]) == 0 { // the number of answers
		return fmt.Errorf("response without an address: %x", response)
	}
	return nil
}

// resolve asks a DNS server for a name in the overlay's domain, which must have an address.
func resolve(server net.Conn, label string) error {
	query, err := addressQuery(label)
	if err != nil {
		return err
	}
	response, err := askUDP(server, query, figureGrace)
	if err != nil {
		return err
	}
	return checkAnswer(response)
}

// askUDP sends a datagram, and returns the next datagram that arrives.
func askUDP(conn net.Conn, request []byte, timeout time.Duration) ([]byte, error) {
	if _, err := conn.Write(request); err != nil {
		return nil, err
	}
	response := make([]byte, 512)
	errDeadline := conn.SetReadDeadline(time.Now().Add(timeout))
	n, err := conn.Read(response)
	return response[:n], errors.Join(errDeadline, err)
}

// measureBackend adds a backend on the second host to the first service. It gives each client a UDP
// flow to that backend, and then removes the backend.
func (s *denseSite) measureBackend(ctx context.Context) (add, remove opCost, err error) {
	backend, err := s.hosts[1].Container("backend")
	if err != nil {
		return add, remove, err
	}
	if err := errors.Join(s.serveName(backend), s.serveName(s.workloads[0]), s.serveName(s.workloads[1]), s.awaitQuiet(ctx)); err != nil {
		return add, remove, err
	}
	add, err = s.measure(ctx, func() error {
		_, err := s.clients[1].Attach(ctx, api.AttachRequest{NetNS: backend.Path(), ID: backend.Name(), Network: s.network(0), Service: s.service(0)})
		return err
	})
	if err != nil {
		return add, remove, err
	}
	flows, err := s.openFlows(ctx, backend.Name())
	if err := errors.Join(err, s.awaitQuiet(ctx)); err != nil {
		return add, remove, err
	}
	remove, err = s.measure(ctx, func() error {
		err := s.clients[1].Detach(ctx, api.DetachRequest{ID: backend.Name()})
		for err == nil && len(flows) > 0 {
			if name, failed := askUDP(flows[0], []byte{0}, flowTimeout); failed == nil && string(name) != backend.Name() {
				flows = flows[1:]
			}
			err = context.Cause(ctx)
		}
		return err
	})
	return add, remove, err
}

// serveName answers each datagram to flowPort with the name of the namespace, until the site is closed.
func (s *denseSite) serveName(ns *lab.Namespace) error {
	conn, err := ns.ListenPacket("udp4", fmt.Sprint(":", flowPort))
	if err != nil {
		return err
	}
	s.add(conn.Close)
	go func() {
		for {
			_, from, err := conn.ReadFrom(make([]byte, 1))
			if err != nil {
				return
			}
			_, _ = conn.WriteTo([]byte(ns.Name()), from) // the client asks again
		}
	}()
	return nil
}

// openFlows returns a UDP flow to the first service for each client in its network. All flows lead to the named backend.
func (s *denseSite) openFlows(ctx context.Context, backend string) (flows []net.Conn, err error) {
	report, err := s.clients[0].Report(ctx)
	i := slices.IndexFunc(report.Services, func(service network.Service) bool {
		return strings.HasPrefix(service.Name, s.service(0)+".") && len(service.Addrs) > 0
	})
	if i < 0 {
		return nil, errors.Join(err, errors.New("the service has no virtual address"))
	}
	virtual := netip.AddrPortFrom(report.Services[i].Addrs[0], flowPort).String()
	for n, client := range s.workloads {
		if s.network(n) != s.network(0) || s.service(n) != "" {
			continue
		}
		// Each new flow gets a random backend. The client tries until all three have answered, so that
		// the measurement does not include its ARP requests.
		for answered := map[string]bool{}; len(answered) < 3; {
			conn, err := client.DialContext(ctx, "udp4", virtual)
			if err != nil {
				return nil, err
			}
			name, err := askUDP(conn, []byte{0}, 10*flowTimeout)
			keep := string(name) == backend && !answered[backend]
			if err == nil {
				answered[string(name)] = true
			}
			if keep {
				flows = append(flows, conn)
				s.add(conn.Close)
			} else {
				_ = conn.Close()
			}
		}
	}
	return flows, nil
}

// measureRestart returns the cost of starting the daemon again.
func (s *denseSite) measureRestart(ctx context.Context) (c opCost, err error) {
	conn, err := s.workloads[0].DialContext(ctx, "udp4", netip.AddrPortFrom(s.addrs[1], flowPort).String())
	if err != nil {
		return c, err
	}
	defer conn.Close()
	if err := errors.Join(s.serveName(s.containers[1]), s.measured.stop()); err != nil {
		return c, err
	}
	began := time.Now()
	if s.measured, err = s.launch(ctx, 0); err != nil {
		return c, err
	}
	for ctx.Err() == nil { // awaitQuiet reports the timeout
		if _, err := askUDP(conn, []byte{0}, flowTimeout); err == nil {
			break
		}
	}
	c.Millis = millis(time.Since(began))
	err = s.awaitQuiet(ctx)
	c.CPUMillis = millis(s.cpu())
	return c, err
}
