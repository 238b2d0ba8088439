// Package portmap asks the local NAT gateway to forward a UDP port to this host, so that peers can reach
// it directly even through a symmetric NAT. It tries PCP (RFC 6887), NAT-PMP (RFC 6886) and UPnP IGD, in
// that order. Apart from a multicast search for UPnP, it talks to no host other than the gateway.
//
// Map the port of a sleeve overlay, and let the overlay offer the result to its peers:
//
//	m, err := portmap.New(portmap.Config{Port: udp.MeshPort(), Changed: udp.SetMappedAddrs}) // udp is a sleeve.Overlay
//	go m.Run(ctx)
//
// A mapping exposes the port to the Internet, so use it only in a mesh that has a password. The
// package supports only IPv4. Behind several layers of NAT, it maps the port only at the nearest
// gateway.
package portmap

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/lifecycle"
)

const (
	// lifetime is requested for each mapping. It is short so that a crash does not leave the port open.
	lifetime = 10 * time.Minute
	// A mapping is renewed after half its lifetime, within these bounds. Renewing is also how a Mapper
	// notices that the gateway has rebooted, or that the host has moved to another network.
	minRenewal = time.Second
	maxRenewal = time.Minute
	// After a failure, the pause before the next attempt doubles from minRetry to maxRetry.
	minRetry = 5 * time.Second
	maxRetry = 5 * time.Minute
	// answerTimeout allows for three transmissions of a datagram; see exchange.
	answerTimeout = 1750 * time.Millisecond
)

// Config configures a Mapper.
type Config struct {
	// Port is the local UDP port to map. Required.
	Port uint16
	// Gateway is the IPv4 address of the NAT gateway. On Linux the default is the gateway of the default
	// route, which is looked up before each request. Other systems require it.
	Gateway netip.Addr
	// Changed receives the external address whenever it changes, or an empty list when the mapping is
	// lost. It is called by Run, and may be nil.
	Changed func([]netip.AddrPort)
	// Log receives messages for the operator. If it is nil, they are discarded.
	Log *slog.Logger
}

// Status is a snapshot of a Mapper.
type Status struct {
	Gateway  netip.Addr     `json:"gateway,omitzero"`
	Protocol string         `json:"protocol,omitempty"` // "PCP", "NAT-PMP" or "UPnP"; empty without a mapping
	External netip.AddrPort `json:"external,omitzero"`  // zero without a mapping
	Reason   string         `json:"reason,omitempty"`   // why the port is not mapped
}

// A Mapper keeps one port mapped. It is safe for concurrent use.
type Mapper struct {
	cfg Config
	run lifecycle.Run

	// These fields belong to Run.
	path    path
	clients []client // for path, in order of preference
	current client   // the client that holds the mapping, or nil
	upnp    *upnp    // outlives path, because its mapping may be permanent

	mu     sync.Mutex
	status Status
}

// A path is the local address of the mapped socket, and the gateway that it uses.
type path struct {
	local   netip.AddrPort
	gateway netip.Addr
}

// A client speaks one protocol with one gateway.
type client interface {
	name() string
	// add creates or renews the mapping. The gateway may choose another external port than suggested.
	add(ctx context.Context, suggested uint16) (external netip.AddrPort, granted time.Duration, err error)
	remove(ctx context.Context) error
}

// New validates c and returns a Mapper. It sends nothing.
func New(c Config) (*Mapper, error) {
	c.Gateway = c.Gateway.Unmap()
	switch {
	case c.Port == 0:
		return nil, errors.New("portmap: Config.Port is required")
	case c.Gateway.IsValid() && !c.Gateway.Is4():
		return nil, fmt.Errorf("portmap: Config.Gateway: %s is not an IPv4 address", c.Gateway)
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return &Mapper{cfg: c, upnp: &upnp{}, status: Status{Reason: "no answer yet"}}, nil
}

// Run keeps the port mapped until ctx is done. It then removes the mapping, which takes a few
// seconds if the gateway does not respond, and returns nil. Failures are retried, and are reported
// by [Mapper.Status]. Run returns an error only if it has been called before.
func (m *Mapper) Run(ctx context.Context) error {
	if err := m.run.Begin(); err != nil {
		return fmt.Errorf("portmap: %w", err)
	}
	defer m.release(context.WithoutCancel(ctx))
	for retry := (backoff.Delay{Min: minRetry, Max: maxRetry}); ; {
		external, granted, err := m.refresh(ctx)
		if ctx.Err() != nil {
			return nil
		}
		pause := min(max(granted/2, minRenewal), maxRenewal)
		if err != nil {
			pause = retry.Next()
			m.publish(Status{Gateway: m.path.gateway, Reason: err.Error()})
		} else {
			retry.Reset()
			m.publish(Status{Gateway: m.path.gateway, Protocol: m.current.name(), External: external})
		}
		if backoff.Sleep(ctx, pause) != nil {
			return nil
		}
	}
}

// refresh renews the mapping, or creates it with the first protocol that works.
func (m *Mapper) refresh(ctx context.Context) (external netip.AddrPort, granted time.Duration, err error) {
	p, err := m.findPath()
	if err != nil {
		m.path, m.current = path{}, nil
		return external, 0, err
	}
	if p != m.path {
		m.move(ctx, p)
	}
	if m.current != nil {
		if external, granted, err = add(ctx, m.current, m.Status().External.Port()); err == nil || ctx.Err() != nil {
			return external, granted, err
		}
		m.current = nil
	}
	var reasons []string
	for _, c := range m.clients {
		if external, granted, err = add(ctx, c, m.cfg.Port); err == nil {
			m.current = c
			return external, granted, nil
		}
		if ctx.Err() != nil {
			return external, 0, err
		}
		reasons = append(reasons, c.name()+": "+explain(err))
	}
	return external, 0, errors.New(strings.Join(reasons, "; "))
}

// move switches to another local address or gateway.
func (m *Mapper) move(ctx context.Context, p path) {
	if m.upnp.gateway != p.gateway {
		m.remove(ctx, m.upnp)
		m.upnp = &upnp{}
	}
	m.upnp.path = p // its next request removes the mapping of the previous address
	m.path, m.current, m.clients = p, nil, []client{newPCP(p), &natPMP{p}, m.upnp}
}

// add is [client.add] with a check of the result.
func add(ctx context.Context, c client, suggested uint16) (netip.AddrPort, time.Duration, error) {
	external, granted, err := c.add(ctx, suggested)
	if a := external.Addr(); err == nil && (!a.Is4() || !a.IsGlobalUnicast() || external.Port() == 0 || granted <= 0) {
		_ = c.remove(ctx) // otherwise it expires
		err = fmt.Errorf("unusable mapping of %s for %s", external, granted)
	}
	return external, granted, err
}

// maxReason limits the text of an error, which can quote the gateway.
const maxReason = 160

// explain returns the cause of an error without the socket addresses, which differ for each attempt.
func explain(err error) string {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		if err = op.Err; op.Timeout() {
			return "no answer"
		}
	}
	return fmt.Sprintf("%.*s", maxReason, err)
}

// findPath returns the gateway, and the local address that the routing table selects for it.
func (m *Mapper) findPath() (p path, err error) {
	if p.gateway = m.cfg.Gateway; !p.gateway.IsValid() {
		if p.gateway, err = defaultGateway(); err != nil {
			return path{}, err
		}
	}
	conn, err := p.dial()
	if err != nil {
		return path{}, err
	}
	defer conn.Close()
	p.local = netip.AddrPortFrom(conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), m.cfg.Port)
	return p, nil
}

func (m *Mapper) release(ctx context.Context) {
	if m.current != nil && m.current != m.upnp {
		m.remove(ctx, m.current)
	}
	m.remove(ctx, m.upnp) // a failed renewal may have left a mapping behind
	m.set(Status{Reason: "stopped"})
}

func (m *Mapper) remove(ctx context.Context, c client) {
	timeout := answerTimeout
	if c == m.upnp {
		timeout = httpTimeout // finding the gateway again can take all of answerTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := c.remove(ctx); err != nil {
		m.cfg.Log.Warn("port mapping not removed", "protocol", c.name(), "err", err)
	}
}

// publish is like set, but also logs a change.
func (m *Mapper) publish(st Status) {
	switch {
	case st == m.Status():
	case st.External.IsValid():
		m.cfg.Log.Info("port mapped", "addr", st.External, "protocol", st.Protocol, "gateway", st.Gateway)
	default:
		m.cfg.Log.Info("port not mapped", "gateway", st.Gateway, "err", st.Reason)
	}
	m.set(st)
}

func (m *Mapper) set(st Status) {
	m.mu.Lock()
	changed := st.External != m.status.External
	m.status = st
	m.mu.Unlock()
	switch {
	case !changed || m.cfg.Changed == nil:
	case st.External.IsValid():
		m.cfg.Changed([]netip.AddrPort{st.External})
	default:
		m.cfg.Changed(nil)
	}
}

// Status returns the current mapping, or the reason why the port is not mapped.
func (m *Mapper) Status() Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.status
}
