package nsrules

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// flowRig is a client on a link on which nothing responds. Its engine cannot dump conntrack tables until allowDumps is called.
type flowRig struct {
	*testing.T
	e          *Engine
	client     *lab.Host
	ref        namespace.Ref
	addr       func(host int) netip.Addr
	allowDumps func()
}

func forEachVersion(t *testing.T, test func(*flowRig)) {
	for name, format := range map[string]string{"IPv4": "10.32.0.%d/24", "IPv6": "fd00::%d/64"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			prefix := func(host int) netip.Prefix { return netip.MustParsePrefix(fmt.Sprintf(format, host)) }
			l := labtest.New(t)
			r := &flowRig{T: t, e: newEngine(t), addr: func(host int) netip.Addr { return prefix(host).Addr() }}
			other, err := l.Host("other")
			require.NoError(t, err)
			r.client, err = l.Host("client")
			require.NoError(t, err)
			_, err = l.Link(r.client, other, lab.LinkConfig{A: prefix(200), B: prefix(201)})
			require.NoError(t, err)
			r.ref, err = namespace.Identify(r.client.Path())
			require.NoError(t, err)
			r.e.lock()
			dumps := make(chan struct{}, 1)
			r.e.dumps, r.allowDumps = dumps, func() { <-dumps }
			dumps <- struct{}{}
			r.e.mu.Unlock()
			test(r)
		})
	}
}

// set replaces the services. Each list has the number of a virtual address, followed by the numbers of its backends.
func (r *flowRig) set(lists ...[]int) {
	r.Helper()
	services := backendMap{}
	for _, list := range lists {
		services[r.addr(list[0])] = nil
		for _, backend := range list[1:] {
			services[r.addr(list[0])] = append(services[r.addr(list[0])], r.addr(backend))
		}
	}
	r.e.Update(r.ref.Identity, []Client{{Namespace: r.ref, Services: ServicesOf(services)}})
	require.NoError(r, r.e.Wait(r.Context(), r.ref.Identity))
}

// send starts a UDP flow to each of the given number of ports.
func (r *flowRig) send(host, ports int) {
	conn, err := r.client.ListenPacket("udp", ":0")
	require.NoError(r, err)
	defer conn.Close()
	for port := range ports {
		_, err = conn.WriteTo(nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(r.addr(host), uint16(1+port))))
		require.NoError(r, err)
	}
}

// reached returns the addresses at which the client's TCP and UDP flows arrive.
func (r *flowRig) reached() (list []netip.Addr) {
	require.NoError(r, r.client.Do(func() error {
		return conntrack.Dump(0, func(page []conntrack.Entry) {
			for _, e := range page {
				if e.Original.Protocol == 6 || e.Original.Protocol == 17 {
					list = append(list, e.Reply.Source.Addr())
				}
			}
		})
	}))
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

func (r *flowRig) reviewing() bool {
	r.e.lock()
	defer r.e.mu.Unlock()
	return r.e.spaces[r.ref.Identity].reviewing
}

// expect waits for the end of the review, and checks the remaining flows.
func (r *flowRig) expect(hosts ...int) {
	r.Helper()
	require.Eventually(r, func() bool { return !r.reviewing() }, patience, 10*time.Millisecond, "the review needs a dump")
	var want []netip.Addr
	for _, host := range hosts {
		want = append(want, r.addr(host))
	}
	require.Equal(r, want, r.reached())
}

func TestListedFlowsNeedNoDump(t *testing.T) {
	forEachVersion(t, func(r *flowRig) {
		r.set([]int{100, 1}, []int{101, 2}, []int{102, 3}, []int{103})
		for _, host := range []int{100, 101, 104, 9} {
			r.send(host, 3)
		}
		go func() { _, _ = r.client.DialContext(r.Context(), "tcp", netip.AddrPortFrom(r.addr(102), 80).String()) }()
		require.Eventually(r, func() bool { return slices.Contains(r.reached(), r.addr(3)) }, patience, 10*time.Millisecond)

		r.set([]int{100, 1, 4}, []int{101, 2}, []int{102, 3}, []int{103})
		require.False(r, r.reviewing(), "a further backend")
		r.set([]int{100, 4}, []int{101, 2}, []int{102}, []int{103})
		r.expect(2, 9, 104)
		r.send(103, 1)
		r.expect(2, 9, 104, 200) // the client itself refuses the flows of a service without backends
		r.set([]int{100, 4}, []int{101, 2}, []int{103, 5}, []int{104, 6})
		r.expect(2, 9)
		r.set()
		r.expect(9)
	})
}

func TestDistantBackendsKeepTheirFlows(t *testing.T) {
	forEachVersion(t, func(r *flowRig) {
		r.set([]int{100, 1})
		r.send(100, 3)

		service := Service{Virtual: r.addr(100), Backends: []netip.Addr{r.addr(2)}, Distant: []netip.Addr{r.addr(1)}}
		client := Client{Namespace: r.ref, Services: Services{}.With(service)}
		r.e.Update(r.ref.Identity, []Client{client})
		require.NoError(r, r.e.Wait(r.Context(), r.ref.Identity))
		r.send(100, 3)
		r.expect(1, 2)

		// A restarted daemon reviews all flows.
		r.allowDumps()
		r.e.Forget(r.ref.Identity)
		service.Backends = []netip.Addr{r.addr(2), r.addr(3)}
		client.Services = client.Services.With(service)
		r.e.Update(r.ref.Identity, []Client{client})
		require.NoError(r, r.e.Wait(r.Context(), r.ref.Identity))
		r.expect(1, 2)

		// The distant backend fails, which changes no rule.
		r.set([]int{100, 2, 3})
		r.expect(2)
	})
}

func TestUnlistedFlowsNeedDump(t *testing.T) {
	for name, start := range map[string]func(*flowRig){
		"full list": func(r *flowRig) { r.send(201, maxListed); r.send(100, 1) },
		"other zone": func(r *flowRig) {
			nfttest.Run(r, r.client.Namespace, "table inet own { chain raw { type filter hook output priority -300; ct zone set 7; }; }")
			r.send(100, 1)
		},
		"restored table": func(r *flowRig) {
			r.send(100, 1)
			nfttest.Run(r, r.client.Namespace, "flush ruleset; table inet own { chain c { type nat hook output priority 0; ct state new accept; }; }")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			forEachVersion(t, func(r *flowRig) {
				r.set([]int{100, 1})
				start(r)
				require.Contains(r, r.reached(), r.addr(1))
				r.allowDumps()
				r.set([]int{100, 2})
				require.Eventually(r, func() bool { return !slices.Contains(r.reached(), r.addr(1)) }, patience, 20*time.Millisecond)
			})
		})
	}
}

func FuzzParseFlow(f *testing.F) {
	f.Add([]byte{10, 0, 0, 1, 0, 80, 0, 0, 10, 0, 0, 2, 1, 0, 0, 0, 17, 0, 0, 0})
	f.Fuzz(func(t *testing.T, key []byte) {
		for _, size := range []int{4, 16} {
			if flow, ok := parseFlow(key, size); ok {
				require.Equal(t, 8*size, flow.Source.Addr().BitLen())
				require.Equal(t, 8*size, flow.Destination.Addr().BitLen())
			}
		}
	})
}
