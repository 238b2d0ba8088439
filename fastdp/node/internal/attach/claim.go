package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	// callChannel and vacateMethod are specified in docs/protocol/node.md.
	callChannel  = "overweave-node"
	vacateMethod = "vacate"
	// callTimeout lets the other host wait for its kernel to remove a container. It also delays the error for an
	// address that is in use on a peer that does not know the method.
	callTimeout = machine.TeardownTime + time.Second
	// maxCalls lets all guests of a host migrate at once.
	maxCalls = 1024
	// withdrawalPoll is how often a claim is repeated until the news of a freed IPv6 address has arrived.
	withdrawalPoll = 20 * time.Millisecond
)

// joinCalls lets other hosts ask for the addresses of containers that have exited, and for movable workloads.
func (m *Manager) joinCalls() (err error) {
	if m.calls, err = rpc.New(rpc.Config{Bus: m.cfg.Bus, Channel: callChannel, Timeout: callTimeout, MaxHandlers: maxCalls}); err != nil {
		return err
	}
	rpc.Handle(m.calls, vacateMethod, func(ctx context.Context, _ peer.Name, addr netip.Addr) (vacated bool, err error) {
		known := len(m.WithAddress(addr)) > 0
		err = m.Vacate(ctx, addr)
		return known && len(m.WithAddress(addr)) == 0, err
	})
	rpc.Handle(m.calls, fetchMethod, m.Moves.handleFetch)
	rpc.Handle(m.calls, announceMethod, m.Moves.handleAnnounce)
	return nil
}

// Claim allocates a specific address to owner. If the address is reserved for a container that has exited, on this
// host or on another host, Claim ends that container's grace period.
func (m *Manager) Claim(ctx context.Context, owner string, addr netip.Prefix) error {
	if r := m.Moves.Directory.WithAddress(addr.Addr()); r.Live() {
		return fmt.Errorf("claim %s: %w: it belongs to %s", addr, ipam.ErrConflict, r.Owner())
	}
	if err := m.Vacate(ctx, addr.Addr()); err != nil {
		return err
	}
	refusal := m.cfg.Pools.Claim(ctx, owner, addr)
	holder, remote := refusingPeer(refusal)
	if !remote {
		return refusal
	}
	var vacated bool
	if err := m.calls.Call(ctx, holder, vacateMethod, addr.Addr(), &vacated); err != nil {
		m.cfg.Log.Debug("peer did not release the address", "peer", holder, "addr", addr, "err", err)
		return refusal
	}
	// The claim is repeated even if nothing was vacated, because the grace period may have just ended. An IPv4
	// claim asks the holder. An IPv6 claim relies on the holder's announcements, which the response can overtake.
	for end := time.Now().Add(callTimeout); ; {
		err := m.cfg.Pools.Claim(ctx, owner, addr)
		if !vacated || addr.Addr().Is4() || !errors.Is(err, ipam.ErrConflict) || time.Now().After(end) || backoff.Sleep(ctx, withdrawalPoll) != nil {
			return err
		}
	}
}

// refusingPeer returns the other peer that has the address of a refused claim.
func refusingPeer(err error) (name peer.Name, ok bool) {
	conflict, ok := errors.AsType[*ipam.ConflictError](err)
	if !ok {
		return 0, false
	}
	text, _, _ := strings.Cut(conflict.Peer, "(") // the nickname follows in parentheses
	name, err = peer.Parse(text)
	return name, err == nil
}

// Vacate releases the attachment that has an address, without waiting for the end of the grace period, if its
// container no longer exists and is not kept.
func (m *Manager) Vacate(ctx context.Context, addr netip.Addr) error {
	for _, att := range m.WithAddress(addr) {
		if att.IsHost() || att.Keep || m.machine.Present(att) && (att.TAP || !m.machine.Gone(att.Ref())) {
			continue
		}
		if m.awaitEnd(ctx, att, vacateTime) != nil {
			continue // the namespace has another name, and is still in use
		}
		limited, cancel := context.WithTimeout(ctx, machine.TeardownTime) // the request that holds the lock may be waiting for this request
		unlock, err := m.Lock(limited, att.ID)
		cancel()
		if err != nil {
			continue
		}
		// The request that held the lock may have created the interface.
		if now, known := m.Get(att.ID); known && !now.Keep && now.Port == att.Port && !m.machine.Present(now) {
			err = m.End(context.WithoutCancel(ctx), now)
		}
		unlock()
		if err != nil {
			return err
		}
	}
	return nil
}
