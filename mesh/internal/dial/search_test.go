package dial

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/addressbook"
)

func TestCutOffState(t *testing.T) {
	type step struct {
		after time.Duration
		alive int
	}
	for name, c := range map[string]struct {
		steps    []step
		searches int
		active   bool
	}{
		"a minority fails":          {[]step{{time.Hour, 21}}, 0, false},
		"the uplink fails":          {[]step{{time.Hour, 1}, {time.Second, 5}}, 1, true},
		"the neighbours fail apart": {[]step{{time.Hour, 30}, {time.Minute, 20}}, 1, true},
		"the uplink returns":        {[]step{{time.Hour, 1}, {time.Hour, 21}}, 1, false},
		"a slow scale-down":         {[]step{{time.Hour, 30}, {3 * time.Minute, 20}, {3 * time.Minute, 12}}, 0, false},
		"a cut after a shutdown":    {[]step{{time.Hour, 10}, {time.Hour, 2}, {time.Hour, 10}}, 2, true},
	} {
		t.Run(name, func(t *testing.T) {
			var state cutOffState
			now := time.Now()
			require.False(t, state.observe(1, now))
			require.False(t, state.observe(40, now))

			searches := 0
			for _, s := range c.steps {
				now = now.Add(s.after)
				if state.observe(s.alive, now) {
					searches++
				}
			}
			require.Equal(t, c.searches, searches)
			require.Equal(t, c.active, state.active())
		})
	}
}

func TestSameSite(t *testing.T) {
	at := func(local string, nat ...string) (p place) {
		p.local = []netip.Addr{netip.MustParseAddr(local)}
		for _, text := range nat {
			p.nat = append(p.nat, netip.MustParseAddr(text))
		}
		return p
	}

	for name, c := range map[string]struct {
		a, b place
		near bool
	}{
		"one /22":                     {at("10.1.0.1"), at("10.1.3.200"), true},
		"the next /22":                {at("10.1.3.200"), at("10.1.4.1"), false},
		"one /56":                     {at("2001:db8:0:100::1"), at("2001:db8:0:1ff:8000::1"), true},
		"the next /56":                {at("2001:db8:0:1ff::1"), at("2001:db8:0:200::1"), false},
		"two families":                {at("10.1.0.1"), at("::a01:1"), false},
		"two subnets behind a NAT":    {at("10.1.0.1", "203.0.113.1"), at("192.168.1.2", "203.0.113.1"), true},
		"one subnet behind two NATs":  {at("192.168.1.2", "203.0.113.1"), at("192.168.1.3", "203.0.113.2"), true},
		"two subnets behind two NATs": {at("192.168.1.2", "203.0.113.1"), at("192.168.8.3", "203.0.113.2"), false},
		"only local neighbours":       {at("192.168.1.2"), at("192.168.1.3", "203.0.113.2"), true},
	} {
		require.Equal(t, c.near, c.a.distance(c.b) <= siteDistance, name)
		require.Equal(t, c.a.distance(c.b), c.b.distance(c.a), name)
	}

	till := at("192.168.1.2", "203.0.113.1")
	sameShop, otherShop := at("10.1.0.1", "203.0.113.1"), at("192.168.1.3", "203.0.113.2")
	require.Less(t, till.distance(sameShop), till.distance(otherShop))
}

// Two hosts of a site may have been neighbours long ago, when the rings were different.
func TestEarlierNeighbourIsSoughtFirst(t *testing.T) {
	now := time.Now()
	former := &member{Member: addressbook.Member{Name: name(1), Distance: 1, Lost: now.Add(-time.Hour)}, former: true}
	faraway := &member{Member: addressbook.Member{Name: name(2), Distance: 30, Lost: now}}

	atCut := &member{Member: addressbook.Member{Name: name(1), Distance: 1, Lost: now}}
	b := book{name(1): former.updatedFrom(atCut), name(2): faraway}
	require.Equal(t, []*member{former, faraway}, b.likeliestFirst(func(*member) bool { return true }, now))
}

// Years of replaced hosts in the local subnet must not push out the members that have just been lost.
func TestBookKeepsRecentMembers(t *testing.T) {
	b, now := book{}, time.Now()
	add := func(i, distance int, lost time.Time, former bool) {
		b[name(i)] = &member{Member: addressbook.Member{Name: name(i), Distance: distance, Lost: lost}, former: former}
	}

	for i := 1; i <= 1000; i++ {
		add(i, 1, now.Add(-time.Duration(i)*time.Hour), i%2 == 0)
	}
	for i := 1001; i <= 1100; i++ {
		add(i, 30, now, false)
	}
	b.trim(now)

	require.Len(t, b, maxFormer+maxOthers)
	for i := 1001; i <= 1100; i++ {
		require.True(t, b.contains(name(i)))
	}
	require.True(t, b.contains(name(2)))
	require.False(t, b.contains(name(1000)))
}
