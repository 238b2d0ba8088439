package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/overweave/overweave/examples/weaver/api"
)

const (
	dnsmasq = "dnsmasq"

	dnsWindow   = 32  // queries in flight under load
	dnsRepeated = 100 // different names among the repeated outside names
)

// A dnsLoad is a kind of queries.
type dnsLoad struct {
	figure
	inFlight int
	nameOf   func(serial int) string
}

func dnsLoads() (loads []dnsLoad) {
	for _, kind := range []dnsLoad{
		{figure: figure{name: "local", about: "a container's name"}, nameOf: func(int) string { return "web.weave.local." }},
		{figure: figure{name: "repeated", about: fmt.Sprint(dnsRepeated, " outside names in turn")},
			nameOf: func(i int) string { return fmt.Sprintf("r%d.example.com.", i%dnsRepeated) }},
		{figure: figure{name: "unique", about: "outside names that never repeat"},
			nameOf: func(i int) string { return fmt.Sprintf("u%d.example.com.", i) }},
	} {
		for _, inFlight := range []int{1, dnsWindow} {
			load := kind
			load.name, load.unit, load.inFlight = fmt.Sprintf("%s-%d", kind.name, inFlight), "1/CPU-s", inFlight
			load.about = fmt.Sprintf("queries per second of the server's CPU time; %s, %d in flight", kind.about, inFlight)
			loads = append(loads, load)
		}
	}
	return loads
}

// A dnsSite is a server on the first host of a pair, a client in a container of that host, and an
// upstream on the second host.
type dnsSite struct {
	pair
	pid    int // of the server
	client *net.UDPConn
	serial int // of the next query
}

// runDNS compares the CPU time that the daemon and dnsmasq need for a query.
func runDNS(ctx context.Context, args []string, out io.Writer) error {
	o := newOptions("dns", 7, 0.5)
	chosen := o.String("figures", "", "comma-separated figures to measure (default: all)")
	if err := o.parse(args); err != nil {
		return err
	}
	loads, err := choose("figure", *chosen, dnsLoads())
	if err != nil {
		return err
	}
	if err := enterLab(); err != nil {
		return err
	}
	t := o.newTable(figuresOf(loads), mode{name: "weaver", about: "the daemon", reference: dnsmasq})
	t.addTool(mode{name: dnsmasq, about: "with its default cache of 150 names, because a large cache makes it slower for unique names"})
	if err := o.compareDNS(ctx, t, loads); err != nil {
		return err
	}
	return o.report(out, t)
}

func figuresOf(loads []dnsLoad) (figures []figure) {
	for _, load := range loads {
		figures = append(figures, load.figure)
	}
	return figures
}

// compareDNS fills a table whose figures are the loads.
func (o *options) compareDNS(ctx context.Context, t *table, loads []dnsLoad) (err error) {
	var sites []*dnsSite
	for _, m := range t.Modes {
		s := &dnsSite{pair: pair{mode: m.mode, options: o}}
		defer s.close(&err)
		if err := s.setUp(ctx); err != nil {
			return fmt.Errorf("%s: %w", m.Mode, err)
		}
		sites = append(sites, s)
	}

	return t.fill(ctx, func(mode int) (values []float64, err error) {
		for _, load := range loads {
			s := sites[mode]
			before := processCPU(s.pid)
			answered, err := s.query(load, o.window())
			if err != nil {
				return nil, fmt.Errorf("%s: %w", load.name, err)
			}
			values = append(values, float64(answered)/(processCPU(s.pid)-before).Seconds())
		}
		return values, nil
	})
}

func (s *dnsSite) setUp(ctx context.Context) error {
	if err := s.open(); err != nil {
		return err
	}
	resolvConf := filepath.Join(s.dir, "resolv.conf")
	if err := errors.Join(s.startUpstream(), os.WriteFile(resolvConf, fmt.Appendln(nil, "nameserver", s.underlay[1]), 0o644)); err != nil {
		return err
	}
	server, err := s.startServer(ctx, resolvConf)
	if err != nil {
		return err
	}
	err = s.containers[0].Do(func() (err error) {
		s.client, err = net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(server, 53)))
		return err
	})
	if err != nil {
		return err
	}
	s.add(s.client.Close)
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	return poll(ctx, func() (bool, error) {
		_, err := s.query(dnsLoads()[0], 0)
		return err == nil, err
	})
}

// startServer starts the DNS server, attaches the client's container, and returns the server's address.
// The daemon also wires the host of dnsmasq, because the CPU time of a server includes the way of its
// responses through the firewall and the bridge.
func (s *dnsSite) startServer(ctx context.Context, resolvConf string) (server netip.Addr, err error) {
	c := weaverConfig{
		Name: hostPeer(0), Host: s.underlay[0], Range: netip.MustParsePrefix("10.32.0.0/12"), Socket: filepath.Join(s.dir, "host1.sock"),
		Mode: "bridge", ResolvConf: resolvConf, Expose: true,
	}
	var names []string
	if s.mode.name != dnsmasq {
		c.DNSListen, names = "0.0.0.0:53", []string{"web"}
	}
	if err := s.weaver(ctx, 0, c); err != nil {
		return server, err
	}
	if s.containers[0], err = s.hosts[0].Container("c1"); err != nil {
		return server, err
	}
	att, err := api.NewClient(c.Socket).Attach(ctx, api.AttachRequest{NetNS: s.containers[0].Path(), Names: names, DefaultRoute: true})
	if err != nil {
		return server, err
	}
	s.pid = s.daemons[0].Pid
	if s.mode.name != dnsmasq {
		return att.Gateway, nil
	}
	cmd := s.hosts[0].Command(ctx, dnsmasq, "--no-daemon", "--conf-file=/dev/null", "--no-hosts",
		"--resolv-file="+resolvConf, "--local=/weave.local/", "--host-record=web.weave.local,"+att.Addresses[0].Addr().String())
	if err := cmd.Start(); err != nil {
		return server, err
	}
	s.pid = cmd.Process.Pid
	s.add(func() error {
		_, _ = cmd.Process.Kill(), cmd.Wait()
		return nil
	})
	return att.Gateway, nil
}

// startUpstream answers every query on the second host with one address.
func (s *dnsSite) startUpstream() error {
	var conn *net.UDPConn
	err := s.hosts[1].Do(func() (err error) {
		conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: 53})
		return err
	})
	if err != nil {
		return err
	}
	s.add(conn.Close)
	go func() {
		for buf := make([]byte, 1500); ; {
			n, from, err := conn.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			var m dnsmessage.Message
			if m.Unpack(buf[:n]) != nil || len(m.Questions) != 1 {
				continue
			}
			m.Response, m.RecursionAvailable = true, true
			m.Answers = []dnsmessage.Resource{{
				Header: dnsmessage.ResourceHeader{Name: m.Questions[0].Name, Class: dnsmessage.ClassINET, TTL: 300},
				Body:   &dnsmessage.AResource{A: [4]byte{192, 0, 2, 1}},
			}}
			if response, err := m.AppendPack(buf[:0]); err == nil {
				_, _ = conn.WriteToUDPAddrPort(response, from) // the client reports a lost response
			}
		}
	}()
	return nil
}

// query keeps the load's queries in flight for a while, and returns the number of responses. Every
// query must get a response with one address.
func (s *dnsSite) query(load dnsLoad, window time.Duration) (answered int, err error) {
	buf, end := make([]byte, 1500), time.Now().Add(window)
	_ = s.client.SetDeadline(end.Add(5 * time.Second)) // fails only if the socket is closed
	for sent := 0; ; answered++ {
		for ; sent < answered+load.inFlight && (sent == 0 || time.Now().Before(end)); sent++ {
			s.serial++
			m := dnsmessage.Message{
				Header:    dnsmessage.Header{ID: uint16(s.serial), RecursionDesired: true},
				Questions: []dnsmessage.Question{{Name: dnsmessage.MustNewName(load.nameOf(s.serial)), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}},
			}
			query, err := m.AppendPack(buf[:0])
			if err == nil {
				_, err = s.client.Write(query)
			}
			if err != nil {
				return 0, err
			}
		}
		if answered == sent {
			return answered, nil
		}
		n, err := s.client.Read(buf)
		if err != nil {
			return 0, err
		}
		if n < 12 || binary.BigEndian.Uint16(buf[6:]) != 1 { // the number of answers
			return 0, fmt.Errorf("response without an address: %x", buf[:n])
		}
	}
}
