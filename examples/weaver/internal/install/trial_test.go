package install

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// A neighbour is the state of one peer, as the daemon reports it.
type neighbour int

const (
	silent neighbour = iota
	down
	refusing
	noFrames
	working
)

// reportWith returns the report of a daemon whose peers a, b and so on are in the given states.
func reportWith(states ...neighbour) (r api.Report) {
	for i, state := range states {
		name := string(rune('a' + i))
		target := mesh.TargetStatus{Address: name + ":6783", Direct: true, State: "waiting"}
		conn := mesh.ConnStatus{Name: peer.Name(i + 1), Nickname: name, State: "established"}

		switch state {
		case silent:
			target.State = "attempting"
		case down:
			target.Reason = "connection refused"
		case refusing:
			target.Reason = "password does not match"
			target.Refused = true
		case noFrames:
			conn.State = "pending"
			fallthrough
		case working:
			target.State = "connected"
			r.Router.Connections = append(r.Router.Connections, conn)
			r.Presence = append(r.Presence, snapshot.PeerPresence{Peer: conn.Name, Nickname: name, State: "present", Expected: true})
		}
		r.Router.Targets = append(r.Router.Targets, target)
	}
	return r
}

func TestTrial(t *testing.T) {
	type states = []neighbour
	const later = 12 * time.Second

	for name, c := range map[string]struct {
		before, first, later states
		err                  error
		takes                time.Duration
	}{
		"no peers":                     {},
		"first host":                   {first: states{down}},
		"first host behind a firewall": {first: states{silent}, takes: answerTime},
		"second host":                  {first: states{working}},
		"wrong password":               {first: states{refusing}, err: ErrRefused},
		"wrong password, one down":     {first: states{refusing, down}, err: ErrRefused},
		"one of two refuses":           {first: states{refusing, working}},
		"restart":                      {before: states{working, down}, first: states{working, down}},
		"neighbour returns late":       {before: states{working}, first: states{down}, later: states{working}, takes: later},
		"retired password":             {before: states{working}, first: states{refusing}, err: ErrCutOff},
		"one neighbour is too old":     {before: states{working, working}, first: states{working, refusing}, err: ErrCutOff},
		"neighbour stays away":         {before: states{working}, first: states{down}, err: ErrCutOff, takes: returnTime},
		"frames do not pass":           {before: states{working}, first: states{noFrames}, err: ErrCutOff, takes: returnTime},
		"a new peer's refusal explains nothing": {
			before: states{working}, first: states{down, refusing}, later: states{working, refusing}, takes: later,
		},
		"an old refusal explains nothing": {
			before: states{working, refusing}, first: states{down, refusing}, later: states{working, refusing}, takes: later,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				report := func(context.Context) (api.Report, error) {
					if c.later != nil && time.Since(began) >= later {
						return reportWith(c.later...), nil
					}
					return reportWith(c.first...), nil
				}

				_, err := Trial{Report: report, Before: reportWith(c.before...)}.Run(t.Context())
				require.ErrorIs(t, err, c.err)
				require.Equal(t, c.takes, time.Since(began))
			})
		})
	}
}

// Traffic is down until a trial ends, so the refusal of a neighbour must end it at once, whichever end had dialled.
func TestTrialAfterInboundConnection(t *testing.T) {
	const address = "192.0.2.2:6783"
	const duplicate = "another connection to the same peer was kept"

	for name, c := range map[string]struct {
		old   mesh.TargetStatus
		from  string // the neighbour's address
		takes time.Duration
	}{
		"never dialled":          {from: "192.0.2.2"},
		"duplicate":              {old: mesh.TargetStatus{State: "suspended", Reason: duplicate}, from: "192.0.2.2"},
		"duplicate, just now":    {old: mesh.TargetStatus{State: "waiting", Reason: duplicate}, from: "192.0.2.2"},
		"from a second uplink":   {old: mesh.TargetStatus{State: "suspended", Reason: duplicate}, from: "198.51.100.2"},
		"its password was fixed": {old: mesh.TargetStatus{State: "suspended", Reason: "refused", Refused: true}, from: "192.0.2.2"},
		"stale peer of a leaf":   {old: mesh.TargetStatus{State: "suspended", Reason: "refused", Refused: true}, from: "192.0.2.3", takes: returnTime},
		"stale peer, same IP":    {old: mesh.TargetStatus{State: "waiting", Reason: "refused", Refused: true}, from: "192.0.2.2", takes: returnTime},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				before := reportWith(working)
				before.Router.Connections[0].Address = netip.MustParseAddrPort(c.from + ":40000")
				before.Router.Targets[0] = c.old
				if c.old.State != "" {
					before.Router.Targets[0].Address = address
				}

				after := reportWith(refusing)
				after.Router.Targets[0].Address = address
				report := func(context.Context) (api.Report, error) { return after, nil }

				began := time.Now()
				_, err := Trial{Report: report, Before: before}.Run(t.Context())
				require.ErrorIs(t, err, ErrCutOff)
				require.Equal(t, c.takes, time.Since(began))
			})
		})
	}
}

func TestTrialWithoutDaemon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		report := func(context.Context) (api.Report, error) { return api.Report{}, api.ErrNoDaemon }
		_, err := Trial{Report: report}.Run(t.Context())
		require.ErrorIs(t, err, api.ErrNoDaemon)
	})
}
