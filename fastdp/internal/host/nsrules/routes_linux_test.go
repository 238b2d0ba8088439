package nsrules

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// newRoutedSandbox returns a sandbox with an interface in the subnets of numberedRoute, and a handle for it.
func newRoutedSandbox(t *testing.T) (sandbox, *netlink.Handle) {
	s := newSandbox(t)
	var h *netlink.Handle
	require.NoError(t, s.ns.Do(func() (err error) {
		h, err = netlink.NewHandle(unix.NETLINK_ROUTE)
		return err
	}))
	t.Cleanup(func() { h.Close() })

	link := &netlink.Veth{Name: "ethwe", PeerName: "other"}
	require.NoError(t, h.LinkAdd(link))
	require.NoError(t, h.LinkSetUp(link))
	require.NoError(t, h.LinkSetUp(&netlink.Veth{Name: "other"}))
	for _, text := range []string{"10.32.0.9/12", "fd00::9/64"} {
		require.NoError(t, h.AddrAdd(link, &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix(text)), Flags: unix.IFA_F_NODAD}))
	}
	return s, h
}

// numberedRoute returns an IPv4 route for an even number, and otherwise an IPv6 route. Gateway 0 is no gateway.
func numberedRoute(n, gateway int) Route {
	prefix, host := fmt.Sprintf("10.%d.0.0/16", 30+n), "10.32.0."
	if n%2 == 1 {
		prefix, host = fmt.Sprintf("fd01:%d::/64", n), "fd00::"
	}

	r := Route{Prefix: netip.MustParsePrefix(prefix), Source: netip.MustParseAddr(host + "9")}
	if gateway > 0 {
		r.Via = netip.MustParseAddr(fmt.Sprint(host, gateway))
	}
	return r
}

// dumpRouting describes our routes and rules in a namespace.
func dumpRouting(t *testing.T, h *netlink.Handle) (lines []string) {
	routes, err := h.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: routeTable}, netlink.RT_FILTER_TABLE)
	require.NoError(t, err)
	for _, r := range routes {
		lines = append(lines, fmt.Sprint(r.Dst, r.Type, r.Gw))
	}

	rules, err := readRules(h)
	require.NoError(t, err)
	for _, r := range rules {
		lines = append(lines, fmt.Sprint(r.priority, r.table, r.from.String(), r.to.String()))
	}

	slices.Sort(lines)
	return lines
}

func TestRouteChangesYieldTheWholeRouting(t *testing.T) {
	s, h := newRoutedSandbox(t)
	reference, referenceHandle := newRoutedSandbox(t)
	r := rand.New(rand.NewPCG(5, 6))
	var changed, synced routeState

	for step := range 40 {
		client := Client{Routes: []Route{numberedRoute(0, 1), numberedRoute(1, 1)}}
		for n := 2; n < 10; n++ {
			if r.IntN(3) > 0 {
				client.Routes = append(client.Routes, numberedRoute(n, r.IntN(3)))
			}
		}
		var want routing
		want.add(client)

		// Only sync replaces the map.
		marker := netip.MustParseAddr("192.0.2.1")
		if step > 0 {
			changed.links[marker] = -1
		}

		_, err := changed.update(s.ns, want, false)
		require.NoError(t, err)
		_, err = synced.update(reference.ns, want, true)
		require.NoError(t, err)

		require.Equal(t, dumpRouting(t, referenceHandle), dumpRouting(t, h))
		require.Equal(t, synced.shadows, changed.shadows)
		require.Equal(t, step > 0, changed.links[marker] != 0, "a change must not read the kernel's state")
	}
}

func TestOwnDeletionsNeedNoVerification(t *testing.T) {
	s, h := newRoutedSandbox(t)
	e := newEngine(t)
	set := func(routes ...Route) {
		e.Set([]Client{{Namespace: s.Ref, Routes: routes}})
		require.NoError(t, e.Wait(t.Context(), s.Identity))
	}
	routes := []Route{numberedRoute(0, 1), numberedRoute(1, 1), numberedRoute(2, 1), numberedRoute(3, 1)}
	set(routes...)

	var w *nlwatch.Watcher
	require.NoError(t, s.ns.Do(func() (err error) {
		groups := []uint32{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE}
		w, err = nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: groups})
		return err
	}))
	ctx, cancel := context.WithCancel(t.Context())
	deletions := make(chan netip.Prefix, 100)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() {
		_ = w.Run(ctx, func(b nlwatch.Batch) {
			for _, m := range b.Messages {
				if dst, ok := deletedPrefix(m.Type, m.Data); ok {
					deletions <- dst
				}
			}
		})
	})

	e.lock()
	nsid := e.spaces[s.Identity].nsid
	e.mu.Unlock()
	nextIsOwn := func() bool {
		select {
		case dst := <-deletions:
			return e.hasDeleted(nsid, dst)
		case <-time.After(patience):
			require.FailNow(t, "no notification")
			return false
		}
	}

	set(routes[:2]...)
	for range 4 { // a route and a rule for each IP version
		require.True(t, nextIsOwn())
	}

	set(routes...)
	require.NoError(t, h.RouteDel(&netlink.Route{Table: routeTable, Dst: ipNet(routes[2].Prefix)}))
	require.False(t, nextIsOwn(), "another program has deleted a route that is wanted again")
}

func FuzzDeletedPrefix(f *testing.F) {
	f.Add([]byte("\x02\x10\x00\x00\x00\x77\x00\x01\x00\x00\x00\x00\x08\x00\x0f\x00\x7f\x1a\x00\x00\x08\x00\x01\x00\x0a\x20\x00\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, kind := range []uint16{unix.RTM_DELROUTE, unix.RTM_DELRULE} {
			dst, ok := deletedPrefix(kind, data)
			require.True(t, !ok || dst.IsValid())
		}
	})
}
