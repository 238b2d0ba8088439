package attach

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/rules/answers"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// fetchMethod and announceMethod are specified in docs/protocol/node.md.
	fetchMethod    = "fetch"
	announceMethod = "announce"
	// maxConnections keeps a handover below the size limit of a response, even with IPv6 addresses.
	maxConnections = 25_000
	// answersLinger is how long the next host can fetch the answers of a workload that has left.
	answersLinger = time.Minute
)

type fetchRequest struct {
	ID   string `json:"id"`
	Take bool   `json:"take,omitempty"` // the caller wants the workload if it is parked
}

// A handover is what the previous host of a workload knows about it.
type handover struct {
	Record      json.RawMessage      `json:"record,omitempty"`
	Answers     []rules.Answer       `json:"answers,omitempty"`
	Connections []machine.Connection `json:"connections,omitempty"`
}

// fetch asks a host about a workload, and merges the record in the response.
func (v *Moves) fetch(ctx context.Context, host peer.Name, request fetchRequest) (h handover, err error) {
	err = v.m.calls.Call(ctx, host, fetchMethod, request, &h)
	v.Directory.Learn(h.Record)
	return h, err
}

func (v *Moves) handleFetch(ctx context.Context, from peer.Name, request fetchRequest) (h handover, err error) {
	unlock, err := v.m.Lock(ctx, request.ID)
	if err != nil {
		return h, err
	}
	defer unlock()
	if err := v.settle(ctx, request.ID); err != nil {
		return h, err
	}
	att, _ := v.m.Get(request.ID)
	r := v.Directory.Get(request.ID)
	running := att.Movable() && v.m.machine.Present(att)

	// Only the workload's host hands it over, so two hosts cannot both resume it.
	caller, isMember := v.m.cfg.Bus.Member(from)
	if request.Take && isMember && !running && v.Directory.IsHere(r) {
		if err := v.Directory.Assign(r, caller); err != nil {
			return h, err
		}
	}
	h.Record = v.Directory.Encoded(request.ID)
	h.Answers = v.savedAnswers(request.ID).Valid()
	if running {
		h.Answers = v.m.cfg.Rules.AnswersOf(att.Port).Valid()
	}
	connections, err := v.guests.Connections(addrsOf(r.Addresses))
	if err != nil { // most connections survive anyway
		v.m.cfg.Log.Warn("connections not handed over", "attachment", request.ID, "err", err)
	}

	// The limit leaves room for answers.Max answers. A further answer can be as long as four connections.
	room := maxConnections - 4*max(0, len(h.Answers)-answers.Max)
	h.Connections = connections[:min(len(connections), room)]
	return h, nil
}

// adopt applies a handover to a locked attachment. The workload is usable without it, so errors are only logged.
func (v *Moves) adopt(att store.Attachment, h handover) {
	err := v.m.cfg.Rules.AdoptAnswers(att.Port, h.Answers)
	if len(h.Record) > 0 {
		allowed := slices.DeleteFunc(h.Connections, func(c machine.Connection) bool { return !v.allows(att, c) })
		err = errors.Join(err, v.guests.AdoptConnections(addrsOf(att.Addresses), allowed))
	}
	if err != nil {
		v.m.cfg.Log.Warn("open connections of a moved workload may break", "attachment", att.ID, "err", err)
	}
}

// allows reports whether a connection belongs to an attachment, and the lists of this host allow it.
func (v *Moves) allows(att store.Attachment, c machine.Connection) bool {
	client, server := c.Client.Addr(), c.Server.Addr()
	if !overlayip.Has(att.Addresses, client) && !overlayip.Has(att.Addresses, server) {
		return false
	}
	return v.m.cfg.Rules.Keeps(allow.Connection{Source: client, Destination: server, Protocol: c.Protocol, Port: c.Server.Port()})
}

// saveAnswers remembers the DNS answers of a kept workload that is losing its interface, because a saved
// workload still has them in its cache.
func (v *Moves) saveAnswers(att store.Attachment) {
	if !att.Keep {
		return
	}
	if cached := v.m.cfg.Rules.AnswersOf(att.Port); len(cached) > 0 {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.answers[att.ID] = &cached
	}
}

func (v *Moves) savedAnswers(id string) rules.Answers {
	v.mu.Lock()
	defer v.mu.Unlock()
	if saved := v.answers[id]; saved != nil {
		return *saved
	}
	return nil
}

// forgetAnswers drops the saved answers of an attachment that has been deleted.
func (v *Moves) forgetAnswers(id string) {
	moved := v.Directory.Get(id).Live()
	v.mu.Lock()
	defer v.mu.Unlock()
	saved := v.answers[id]
	if saved == nil || !moved {
		delete(v.answers, id)
		return
	}
	time.AfterFunc(answersLinger, func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.answers[id] == saved {
			delete(v.answers, id)
		}
	})
}

func addrsOf(list []netip.Prefix) (addrs []netip.Addr) {
	for _, p := range list {
		addrs = append(addrs, p.Addr())
	}
	return addrs
}
