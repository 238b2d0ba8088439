package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/backoff"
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
	// vacateTime is how long Vacate waits, because it cannot remove an interface by force. The kernel removes one
	// batch of namespaces at a time, which is slow on a busy host.
	vacateTime = 10 * time.Second
)

// joinCalls lets other hosts ask for the addresses of containers that have exited.
func (m *Manager) joinCalls() (err error) {
	if m.calls, err = rpc.New(rpc.Config{Bus: m.cfg.Bus, Channel: callChannel, Timeout: callTimeout, MaxHandlers: maxCalls}); err != nil {
		return err
	}
	rpc.Handle(m.calls, vacateMethod, func(ctx context.Context, _ peer.Name, addr netip.Addr) (vacated bool, err error) {
		known := len(m.WithAddress(addr)) > 0
		err = m.Vacate(ctx, addr)
		return known && len(m.WithAddress(addr)) == 0, err
	})
	return nil
}

// Claim allocates a specific address to owner. If the address is reserved for a container that has exited, on this
// host or on another host, Claim ends that container's grace period.
func (m *Manager) Claim(ctx context.Context, owner string, addr netip.Prefix) error {
	if r := m.Directory.WithAddress(addr.Addr()); r.Live() {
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

// Vacate releases the workload that has an address, without waiting for the end of the grace period, if its
// container no longer exists and is not kept.
func (m *Manager) Vacate(ctx context.Context, addr netip.Addr) error {
	for _, att := range m.WithAddress(addr) {
		if att.IsHost() || att.Keep {
			continue
		}
		if m.machine.Present(att) && (att.TAP || !m.machine.Gone(att.Ref())) {
			continue
		}
		if m.awaitEnd(ctx, att, vacateTime) != nil {
			continue // the namespace has another name, and is still in use
		}

		if err := m.release(ctx, att); err != nil {
			return err
		}
	}
	return nil
}

// release removes a workload that has exited, unless a request revives it first.
func (m *Manager) release(ctx context.Context, exited workload.Record) error {
	// The request that holds the lock may be waiting for this request.
	limited, cancel := context.WithTimeout(ctx, machine.TeardownTime)
	defer cancel()
	unlock, err := m.Lock(limited, exited.ID)
	if err != nil {
		return nil
	}
	defer unlock()

	return m.withRecord(ctx, exited.ID, func(att workload.Record) error {
		if att.Phase != workload.Unplugged || att.Keep || att.Port != exited.Port {
			return nil
		}
		return m.remove(context.WithoutCancel(ctx), att)
	})
}

// OfAddress returns the workload that uses an address.
func (m *Manager) OfAddress(addr netip.Addr) (att workload.Record, known bool) {
	if att, ok := m.soleWithAddress(addr); ok {
		return att, true
	}

	// The address may have outlived an earlier container.
	list := m.WithAddress(addr)
	for i, att := range list {
		if i == len(list)-1 || m.machine.Present(att) {
			return att, true
		}
	}
	return att, false
}
