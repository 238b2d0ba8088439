package declared

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

// The hosts of a new cluster allocate their own addresses before anybody applies a backup. Nobody
// has chosen such an address, so a host yields the address if the backup needs it.

// maxCandidates is the number of replacements that a host may try. Other hosts may be yielding
// their addresses at the same time.
const maxCandidates = 32

// yieldTimeout limits the wait for the peers that own the candidates.
const yieldTimeout = 10 * time.Second

type yieldRequest struct {
	Owner      string       `json:"owner"`
	Addr       netip.Prefix `json:"addr"`
	Candidates []netip.Addr `json:"candidates"`
}

// moveHostsAside gives other addresses to the hosts whose own addresses the backup needs.
func (r *run) moveHostsAside(ctx context.Context) {
	inTheWay := filter(slices.Collect(maps.Values(r.holders)), r.mustYield)
	slices.SortFunc(inTheWay, func(a, b holding) int { return a.Addr.Compare(b.Addr) })

	for _, h := range inTheWay {
		plan := creation{
			item:   "new address for host " + backup.Host{Peer: h.host.Name, Nickname: h.host.Nickname}.String(),
			detail: "the backup needs its address " + h.Addr.Addr().String(),
		}
		moved := r.create(ctx, plan, func(ctx context.Context) error {
			request := yieldRequest{Owner: h.Owner, Addr: h.Addr, Candidates: r.candidates(h)}
			return r.calls.Call(ctx, h.host.Name, yieldMethod, request, nil)
		})
		if moved {
			delete(r.holders, h.Addr.Addr())
		}
	}
}

// mustYield reports whether a host can replace an address that the backup needs for something else.
func (r *run) mustYield(h holding) bool {
	if !h.Yields {
		return false
	}

	addr := h.Addr.Addr()
	if r.assigned[addr] == forWorkload {
		return true
	}
	if h.Owner != overlayip.HostID {
		return false
	}

	// A host address in another part may be where it belongs, because that host may have applied
	// the part under any name.
	takenFromUs := r.assigned[addr] == forThisHost && h.host.Name != r.cfg.Router.Self().Name
	return takenFromUs || r.networkAround(addr).IsValid()
}

// networkAround returns the subnet of a present or saved network that contains addr, or zero.
func (r *run) networkAround(addr netip.Addr) netip.Prefix {
	present, _ := r.cfg.Networks.Containing(addr)
	subnets := []netip.Prefix{present.Subnet, present.Subnet6}
	for _, n := range r.saved.Networks {
		subnets = append(subnets, n.Subnet, n.Subnet6)
	}

	for _, subnet := range subnets {
		if subnet.Contains(addr) {
			return subnet
		}
	}
	return netip.Prefix{}
}

// candidates returns unused addresses near a host's address, which probably lie in its own range.
func (r *run) candidates(h holding) (list []netip.Addr) {
	for _, start := range []netip.Addr{h.Addr.Addr(), h.Addr.Masked().Addr()} {
		for addr := start.Next(); h.Addr.Contains(addr.Next()) && len(list) < maxCandidates; addr = addr.Next() {
			if subnet := r.networkAround(addr); subnet.IsValid() && h.Owner == overlayip.HostID {
				addr = acl.SpanOf(subnet).Last
				continue
			}

			_, assigned := r.assigned[addr]
			_, held := r.holders[addr]
			if !assigned && !held {
				list = append(list, addr)
			}
		}
	}
	return list
}

// canYield reports whether this host has chosen an address for itself, and no running workload
// may use the address as its gateway or resolver.
func (m *Manager) canYield(owner string, addr netip.Prefix) bool {
	networkID, named := strings.CutPrefix(owner, overlayip.HostNetworkPrefix)
	if !named {
		networkID = ""
		if owner != overlayip.HostID || !m.cfg.HostAddrs.IsAutomatic(addr) {
			return false
		}
	}

	if slices.ContainsFunc(m.cfg.Networks.Routes(), func(r network.Route) bool { return r.Via == addr }) {
		return false
	}
	return !slices.ContainsFunc(m.cfg.Attachments.List(), func(att workload.Record) bool {
		return !att.IsHost() && att.NetworkID == networkID && m.cfg.Machine.Present(att)
	})
}

func (m *Manager) handleYield(ctx context.Context, from peer.Name, request yieldRequest) (none struct{}, err error) {
	if err := m.yielding.Acquire(ctx, 1); err != nil {
		return none, err
	}
	defer m.yielding.Release(1)

	if !slices.Contains(m.cfg.Pools.Addresses(request.Owner), request.Addr) { // another host has asked first
		return none, nil
	}
	if !m.canYield(request.Owner, request.Addr) {
		return none, fmt.Errorf("the host needs its address %s", request.Addr)
	}

	// The host must not stay without an address if the caller gives up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), yieldTimeout)
	defer cancel()
	defer m.cfg.DNS.Rebind()

	m.cfg.Log.Info("replacing a host address that a backup needs", "addr", request.Addr, "peer", from)
	if networkID, named := strings.CutPrefix(request.Owner, overlayip.HostNetworkPrefix); named {
		return none, m.rejoin(ctx, networkID, request)
	}

	next, err := m.claimCandidate(ctx, request)
	if err != nil {
		return none, err
	}
	keeper := hostaddr.Keeper{Set: m.cfg.HostAddrs, Self: m.cfg.Router.Self().Name, Pools: m.cfg.Pools, Names: m.cfg.DNS.Table, Log: m.cfg.Log}
	return none, keeper.Move(ctx, request.Addr, next)
}

// rejoin recreates the host's interface in a named network, because its MAC address depends on its
// IPv4 address. The address of the other IP family stays.
func (m *Manager) rejoin(ctx context.Context, networkID string, request yieldRequest) error {
	others := filter(m.cfg.Pools.Addresses(request.Owner), func(p netip.Prefix) bool { return p != request.Addr })
	join := m.cfg.Attachments.Join
	if own, _ := m.cfg.Attachments.Get(request.Owner); own.Exposed {
		join = m.cfg.Attachments.Expose
	}
	if err := m.cfg.Attachments.Leave(ctx, networkID); err != nil {
		return err
	}

	_, claimErr := m.claimCandidate(ctx, request)
	for _, p := range others {
		claimErr = errors.Join(claimErr, m.cfg.Pools.Claim(ctx, request.Owner, p))
	}

	_, err := join(ctx, networkID)
	return errors.Join(claimErr, err)
}

// claimCandidate claims the first candidate that is still free.
func (m *Manager) claimCandidate(ctx context.Context, request yieldRequest) (netip.Prefix, error) {
	for _, addr := range request.Candidates[:min(len(request.Candidates), maxCandidates)] {
		next := netip.PrefixFrom(addr, request.Addr.Bits())
		if !request.Addr.Contains(addr) || next == request.Addr || input.CheckAddress(next) != nil {
			continue
		}
		if err := m.cfg.Attachments.Claim(ctx, request.Owner, next); !errors.Is(err, ipam.ErrConflict) {
			return next, err
		}
	}
	return netip.Prefix{}, fmt.Errorf("no free address in %s", request.Addr.Masked())
}
