package core_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/ipam/network"
)

// A site is a daemon on a simulated host.
type site struct {
	*core.Services
	host *nodetest.Host
}

func launch(t testing.TB, hosts *nodetest.Network, name string, peers ...string) site {
	c, err := core.Config{Range: daemontest.Range, DBPrefix: t.TempDir() + "/", Expose: true, Nickname: name, Peers: peers}.WithDefaults()
	require.NoError(t, err)
	daemon, err := core.Open(t.Context(), c, hosts.Host(name).Join)
	require.NoError(t, err)
	return site{daemon, hosts.Host(name)}
}

func (s site) attach(t testing.TB, r api.AttachRequest) api.Attachment {
	s.host.AddNetNS(r.NetNS)
	att, err := s.Attachments.Attach(t.Context(), r)
	require.NoError(t, err)
	return att
}

// fill adds n workloads and services, and 10*n names.
func (s site) fill(t testing.TB, first, n int) {
	for i := first; i < first+n; i++ {
		s.attach(t, api.AttachRequest{NetNS: fmt.Sprint("c", i), Service: fmt.Sprint("service", i)})
	}
	for i := 10 * first; i < 10*(first+n); i++ {
		addr := netip.AddrFrom4([4]byte{10, 41, byte(i >> 8), byte(i)})
		require.NoError(t, s.Names.Register(fmt.Sprintf("web%d.weave.local", i), "owner", addr))
	}
}

func (s site) get(t testing.TB, path string) string {
	w := httptest.NewRecorder()
	s.Mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	require.Equal(t, http.StatusOK, w.Code)
	return w.Body.String()
}

// TestQueryFindsTheSameContainers compares the daemon's search with a scan of the complete report.
func TestQueryFindsTheSameContainers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		here := launch(t, hosts, "here")
		there := launch(t, hosts, "there", "here")
		_, err := here.Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		_, err = here.Node.ExposeNetwork(t.Context(), "shop")
		require.NoError(t, err)
		remote := there.attach(t, api.AttachRequest{NetNS: "remote", Names: []string{"remote", "name0"}})

		random := rand.New(rand.NewPCG(1, 2))
		texts := []string{"", "missing", "remote", remote.Addresses[0].Addr().String(), "name0.weave.internal", "NAME1."}
		for i := range 24 {
			container := fmt.Sprintf("abcdef%02x%056x", random.IntN(16), random.Uint64())
			r := api.AttachRequest{
				NetNS:   fmt.Sprint("ns", i),
				ID:      []string{container, "cni:weave/" + container + "/eth0", fmt.Sprint("My.id", i), fmt.Sprint("id", i)}[random.IntN(4)],
				Names:   []string{fmt.Sprint("name", random.IntN(12))},
				Network: []string{"", "shop"}[random.IntN(2)],
				Keep:    random.IntN(4) == 0,
			}
			if random.IntN(3) == 0 {
				r.Pod = &api.Pod{Namespace: fmt.Sprint("team", i%2), Name: fmt.Sprint("pod.", i/4)}
				texts = append(texts, r.Pod.Name, r.Pod.String())
			}
			att := here.attach(t, r)
			addr := att.Addresses[0].Addr()
			texts = append(texts, r.ID, r.ID+".shop", container, container[:8], container[:12], r.Names[0], r.Names[0]+".shop", addr.String())

			switch random.IntN(5) {
			case 0:
				require.NoError(t, here.Attachments.Detach(t.Context(), api.DetachRequest{ID: r.ID, Reserve: i%2 == 0}))
			case 1:
				require.NoError(t, here.Names.Register(fmt.Sprintf("later%d.a.weave.local", i), "operator", addr))
				texts = append(texts, fmt.Sprint("later", i))
			case 2:
				here.attach(t, api.AttachRequest{NetNS: r.NetNS, Interface: "eth1", ID: "cni:other/" + container + "/eth1"})
			}
		}
		time.Sleep(time.Second)

		all := here.Report()
		for _, att := range all.Attachments {
			texts = append(texts, att.ID)
		}
		for _, text := range texts {
			part := here.ReportOf(api.Query{Containers: []string{text}})
			require.Less(t, len(part.Attachments), len(all.Attachments)/2, text)
			require.Equal(t, match.Attachments(all, text), match.Attachments(part, text), text)
			require.ElementsMatch(t, match.Records(all, text), match.Records(part, text), text)

			found, want := match.Container(all, text)
			_, got := match.Container(part, text)
			require.Equal(t, want, got, text)
			if want == nil {
				require.Equal(t, match.Interfaces(all, found[0]), match.Interfaces(part, found[0]), text)
			}
		}
	})
}

// TestQueriesSelectEnough checks that each text is the same as if it were made from the complete report.
func TestQueriesSelectEnough(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		here := launch(t, hosts, "here")
		there := launch(t, hosts, "there", "here")
		gone := launch(t, hosts, "gone", "here")
		here.fill(t, 0, 2)
		there.fill(t, 2, 20)
		gone.fill(t, 22, 1)
		require.NoError(t, here.Node.Connect(false, "there", "gone"))
		time.Sleep(time.Minute)

		compare := func() {
			synctest.Wait()
			all := here.Report()
			for name, part := range status.Parts {
				require.Equal(t, part.Text(all), here.get(t, "/status/"+name), name)
			}
			require.Equal(t, status.Summary(all), here.get(t, "/status"))
			require.Equal(t, status.WeaveNetSummary(all, nil), status.WeaveNetSummary(here.ReportOf(status.WeaveNetSummaryQuery), nil))
		}
		compare()
		require.Contains(t, here.get(t, "/status"), "More: 3; `weaver status services` lists all\n")
		require.Equal(t, 23, strings.Count(here.get(t, "/status/services"), "\n"))

		// The problems of a missing host depend on the topology, which a healthy host does not read.
		gone.host.Crash()
		time.Sleep(5 * time.Minute)
		compare()
		require.Contains(t, here.get(t, "/status/problems"), "cannot connect to peer")
	})
}

func TestAllocationOmitsTheRing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here := launch(t, nodetest.NewNetwork(t, time.Millisecond), "here")
		here.fill(t, 0, 1)

		s := here.ReportOf(api.Query{Allocation: true}).IPAM
		require.Equal(t, "ready", s.State)
		require.Empty(t, s.Entries)
		require.Empty(t, s.Peers)
		require.NotEmpty(t, here.ReportOf(api.Query{Allocation: true, Allocators: true}).IPAM.Entries)
	})
}

func TestUnknownQueryGetsEverything(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here := launch(t, nodetest.NewNetwork(t, time.Millisecond), "here")
		here.fill(t, 0, 1)
		time.Sleep(time.Second)

		for query, complete := range map[string]bool{"": true, `{"FromTheFuture":true}`: true, "{": true, "{}": false} {
			var r api.Report
			require.NoError(t, json.Unmarshal([]byte(here.get(t, "/report?only="+url.QueryEscape(query))), &r))
			require.Equal(t, "here", r.Router.Nickname)
			for _, n := range []int{len(r.Attachments), len(r.Services), len(r.DNS.Entries), len(r.Router.Peers)} {
				require.Equal(t, complete, n > 0, query)
			}
		}
	})
}

func TestSmallQueriesDoNotGrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		here := launch(t, hosts, "here")
		cost := func() (allocations float64, bytes int) {
			time.Sleep(time.Minute)
			synctest.Wait()
			q := api.Query{Containers: []string{"c0", "web0"}}
			text, err := json.Marshal(here.ReportOf(q))
			require.NoError(t, err)
			require.Contains(t, string(text), "web0.weave.local")
			require.Contains(t, string(text), "service0")
			return testing.AllocsPerRun(10, func() { here.ReportOf(q) }), len(text)
		}

		launch(t, hosts, "first", "here")
		here.fill(t, 0, 3)
		fewAllocations, fewBytes := cost()

		here.fill(t, 3, 27)
		for i := range 5 {
			launch(t, hosts, fmt.Sprint("host", i), "here")
			_, err := here.Networks.Create(t.Context(), network.Network{Name: fmt.Sprint("net", i)})
			require.NoError(t, err)
		}
		allocations, bytes := cost()
		require.InDelta(t, fewAllocations, allocations, 5)
		require.InDelta(t, fewBytes, bytes, 200)
	})
}

func BenchmarkReportOf(b *testing.B) {
	for _, size := range []int{20, 200} {
		here := launch(b, nodetest.NewNetwork(b, 0), "here")
		here.fill(b, 0, size)
		for name, q := range map[string]api.Query{
			"container": {Containers: []string{"c0"}},
			"problems":  {Problems: true},
			"summary":   status.SummaryQuery,
		} {
			b.Run(fmt.Sprint(name, "/", size), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					here.ReportOf(q)
				}
			})
		}
		require.NoError(b, here.Close())
	}
}
