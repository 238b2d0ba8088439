package presence

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func member(p Paths) Evidence    { return Evidence{Paths: p, Member: true} }
func nonMember(p Paths) Evidence { return Evidence{Paths: p} }

func TestJudge(t *testing.T) {
	for _, c := range []struct {
		name     string
		before   State
		evidence Evidence
		want     State
	}{
		{"a neighbour answers", Suspect, member(Paths{Link: Up, Mesh: Up}), Present},
		{"a relay replaces a failed link", Present, member(Paths{Link: Down, Mesh: Up}), Present},
		{"a new path is not tested yet", Suspect, member(Paths{Link: Pending, Mesh: Pending}), Present},
		{"a session beside a working relay", Detached, member(Paths{Mesh: Up, Session: Up}), Present},
		{"the link returns before the membership", Forwarding, nonMember(Paths{Link: Up, Mesh: Up, Echo: Up}), Present},

		{"the hub has frozen", Present, member(Paths{Mesh: Down, Session: Up}), Detached},
		{"the hub has stopped", Present, nonMember(Paths{Session: Up}), Detached},
		{"a daemon that answers beats an echo", Forwarding, nonMember(Paths{Session: Up, Echo: Up}), Detached},

		{"the daemon has stopped", Present, nonMember(Paths{Echo: Up}), Forwarding},
		{"the daemon has frozen", Present, member(Paths{Link: Down, Mesh: Down, Echo: Up}), Forwarding},
		{"a relay works beside a retained tunnel", Present, member(Paths{Mesh: Up, Echo: Up}), Present},
		{"an echo beats an untested path", Present, member(Paths{Mesh: Pending, Echo: Up}), Forwarding},
		{"echoes return after an outage", Suspect, nonMember(Paths{Echo: Up}), Forwarding},

		{"the first echo after a crash", Present, member(Paths{Echo: Pending}), Forwarding},
		{"the echoes start over", Forwarding, member(Paths{Link: Down, Mesh: Down, Echo: Pending}), Forwarding},
		{"the first echo after a power cut", Present, member(Paths{Link: Down, Mesh: Down, Echo: Pending}), Suspect},
		{"the first echo after a session's failure", Detached, nonMember(Paths{Session: Down, Echo: Pending}), Suspect},
		{"an echo in flight revives nobody", Suspect, nonMember(Paths{Echo: Pending}), Suspect},

		{"the echoes end", Forwarding, nonMember(Paths{Echo: Down}), Suspect},
		{"a member without a path", Present, member(Paths{}), Suspect},
		{"the direct path ends", Detached, nonMember(Paths{}), Suspect},

		{"a revoked peer still answers", Detached, nonMember(Paths{Session: Up, Echo: Up, Evicted: true}), Gone},
		{"a forgotten peer is still connected", Present, member(Paths{Link: Up, Mesh: Up, Evicted: true}), Present},
		{"a revocation is withdrawn", Gone, nonMember(Paths{}), Suspect},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := record{Presence: Presence{State: c.before}}
			require.Equal(t, c.want.String(), before.judge(c.evidence).String())
		})
	}
}

func TestNext(t *testing.T) {
	earlier, now := time.Unix(1, 0), time.Unix(2, 0)
	working := Paths{Link: Up, Mesh: Up}

	for _, c := range []struct {
		name     string
		before   record
		evidence Evidence
		want     record
	}{
		{
			name:     "the same state keeps its date",
			before:   record{Presence: Presence{State: Suspect, Since: earlier}, member: true},
			evidence: nonMember(Paths{}),
			want:     record{Presence: Presence{State: Suspect, Since: earlier}},
		},
		{
			name:     "an absent leaf stays a leaf",
			before:   record{Presence: Presence{State: Present, Since: earlier, Leaf: true}, member: true},
			evidence: nonMember(Paths{}),
			want:     record{Presence: Presence{State: Suspect, Since: now, Leaf: true}},
		},
		{
			name:     "a leaf returns as a server",
			before:   record{Presence: Presence{State: Suspect, Since: earlier, Leaf: true}},
			evidence: member(working),
			want:     record{Presence: Presence{State: Present, Since: now}, member: true},
		},
		{
			name:     "a member has given its ranges away",
			before:   record{Presence: Presence{State: Present, Since: earlier}, member: true, dispossessed: earlier},
			evidence: member(working),
			want:     record{Presence: Presence{State: Present, Since: earlier}, member: true, dispossessed: earlier},
		},
		{
			name:     "a member without ranges restarts",
			before:   record{Presence: Presence{State: Present, Since: earlier}, member: true, dispossessed: now.Add(-departureTime)},
			evidence: nonMember(Paths{Echo: Up}),
			want:     record{Presence: Presence{State: Forwarding, Since: now, Echoes: true}},
		},
		{
			name:     "a reclaim beats an answer",
			before:   record{Presence: Presence{State: Detached, Since: earlier}, dispossessed: earlier},
			evidence: nonMember(Paths{Session: Up}),
			want:     record{Presence: Presence{State: Gone, Since: now}, dispossessed: earlier},
		},
		{
			name:     "a removed peer starts afresh",
			before:   record{Presence: Presence{State: Gone, Since: earlier}, dispossessed: earlier},
			evidence: member(working),
			want:     record{Presence: Presence{State: Present, Since: now}, member: true},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			require.Equal(t, c.want, c.before.next(c.evidence, now))
		})
	}
}
