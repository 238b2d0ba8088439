package movable

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/rules/answers"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// fetchMethod and announceMethod are specified in docs/protocol/node.md.
	fetchMethod    = "fetch"
	announceMethod = "announce"
	// maxConnections keeps a handover below the size limit of a response, even with IPv6 addresses.
	maxConnections = 25_000
)

type fetchRequest struct {
	ID   string `json:"id"`
	Take bool   `json:"take,omitempty"` // the caller wants the workload if it is parked
	Idle bool   `json:"idle,omitempty"` // Take also applies if no hypervisor holds the device
}

// A handover is the state that the previous host of a workload passes to the next host.
type handover struct {
	Record      json.RawMessage      `json:"record,omitempty"`
	Answers     []rules.Answer       `json:"answers,omitempty"`
	Connections []machine.Connection `json:"connections,omitempty"`
	// Idle says that the workload is parked, or that no hypervisor holds its device.
	Idle bool `json:"idle,omitempty"`
}

// fetch asks a host about a workload, and merges the record in the response.
func (v *Mover) fetch(ctx context.Context, host peer.Name, request fetchRequest) (h handover, err error) {
	err = v.cfg.Calls.Call(ctx, host, fetchMethod, request, &h)
	v.directory.Learn(h.Record)
	return h, err
}

func (v *Mover) handleFetch(ctx context.Context, from peer.Name, request fetchRequest) (h handover, err error) {
	err = v.cfg.Workloads.Update(ctx, request.ID, func(att workload.Record) error {
		att, err := v.Settle(ctx, att)
		if err != nil {
			return err
		}

		// This host may have an unrelated workload with the same ID, which the caller must not learn about.
		r := v.directory.Get(request.ID)
		if att.Born != r.Born {
			att = workload.Record{ID: request.ID}
		}

		parked := !att.Phase.HasDevice()
		idle := parked || (att.TAP && !v.cfg.Machine.Held(att.Port))

		// Only the workload's host hands it over, so two hosts cannot both resume it.
		caller, isMember := v.directory.cfg.Bus.Member(from)
		available := parked || (idle && request.Idle)
		if request.Take && available && isMember && v.directory.IsHere(r) {
			if err := v.directory.Assign(r, caller); err != nil {
				return err
			}
		}

		h = v.handoverOf(att, r)
		h.Idle = idle && v.directory.IsHere(r)
		return nil
	})
	return h, err
}

// handoverOf collects the record, the DNS answers and the connections of a workload.
func (v *Mover) handoverOf(att workload.Record, r Record) handover {
	h := handover{Record: v.directory.Encoded(att.ID)}
	if att.Port != "" {
		h.Answers = v.cfg.Rules.AnswersOf(att.Port).Valid()
	}

	connections, err := v.cfg.Guests.Connections(addrsOf(r.Addresses))
	if err != nil { // most connections survive anyway
		v.cfg.Log.Warn("connections not handed over", "attachment", att.ID, "err", err)
	}

	// The limit leaves room for answers.Max answers. A further answer can be as long as four connections.
	room := maxConnections - 4*max(0, len(h.Answers)-answers.Max)
	h.Connections = connections[:min(len(connections), room)]
	return h
}

// adopt applies a handover to a workload. The workload is usable without it, so errors are only logged.
func (v *Mover) adopt(att workload.Record, h handover) {
	if len(h.Record) == 0 || !att.Phase.Forwards() {
		return
	}

	errAnswers := v.cfg.Rules.AdoptAnswers(att.Port, h.Answers)

	allowed := slices.DeleteFunc(h.Connections, func(c machine.Connection) bool { return !v.allows(att, c) })
	errConnections := v.cfg.Guests.AdoptConnections(addrsOf(att.Addresses), allowed)

	if err := errors.Join(errAnswers, errConnections); err != nil {
		v.cfg.Log.Warn("open connections of a moved workload may break", "attachment", att.ID, "err", err)
	}
}

// allows reports whether a connection belongs to a workload, and the lists of this host allow it.
func (v *Mover) allows(att workload.Record, c machine.Connection) bool {
	client, server := c.Client.Addr(), c.Server.Addr()
	if !overlayip.Has(att.Addresses, client) && !overlayip.Has(att.Addresses, server) {
		return false
	}
	return v.cfg.Rules.Keeps(allow.Connection{Source: client, Destination: server, Protocol: c.Protocol, Port: c.Server.Port()})
}

func addrsOf(list []netip.Prefix) (addrs []netip.Addr) {
	for _, p := range list {
		addrs = append(addrs, p.Addr())
	}
	return addrs
}
