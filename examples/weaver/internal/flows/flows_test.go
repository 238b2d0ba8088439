package flows

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	web   = "10.0.0.1"
	db    = "10.0.0.2"
	host1 = "10.0.0.101"
)

// rig is a cluster of two hosts, with shop/web on h1 and shop/db on h2. The clock of h2 is ten minutes ahead.
type rig struct {
	Cluster
	stores [2]*Store
	names  map[string]flowlog.Identity
	lastID uint64
}

func newRig() *rig {
	r := &rig{names: map[string]flowlog.Identity{
		web:   {Name: "web-1", Namespace: "shop", Workload: "Deployment/web", Host: "h1"},
		db:    {Name: "db", Namespace: "shop", Compose: "store/postgres", Host: "h2"},
		host1: {Host: "h1"},
	}}
	for i := range r.stores {
		r.stores[i] = NewStore(func(c *flowlog.Record) (d Description) {
			end := func(addr netip.Addr) End {
				id := r.names[addr.String()]
				return End{Identity: id, Local: id.Host == fmt.Sprint("h", i+1)}
			}
			d.Source, d.Destination = end(c.Source.Addr), end(c.Destination.Addr)
			d.Source.Local = d.Source.Local || end(c.SourceNAT.Addr()).Local
			if c.Destination.Port == 80 {
				d.Source.Rule, d.Destination.Rule = flowlog.Rule{Policy: "shop/web", Number: 1}, flowlog.Rule{Policy: "shop/db", Number: 2}
			}
			if c.Service.Addr.IsValid() {
				d.Service = "shop/database"
			}
			return d
		})
	}
	r.Hosts = func() []Host { return []Host{{1, "h1", true}, {2, "h2", true}} }
	r.Call = func(_ context.Context, to peer.Name, request Request) (response Response, err error) {
		encoded, _ := json.Marshal(r.stores[to-1].Respond(request))
		err = json.Unmarshal(encoded, &response)
		skew := time.Duration(to-1) * 10 * time.Minute
		response.Now = response.Now.Add(skew)
		for i := range response.Records {
			response.Records[i].Start = response.Records[i].Start.Add(skew)
		}
		return response, err
	}
	return r
}

// connection returns the only update of a TCP connection that has sent 100 bytes.
func (r *rig) connection(source string, sourcePort uint16, destination string, port uint16) flowlog.Update {
	r.lastID++
	sent := flowlog.Counters{Packets: 1, Bytes: 100}
	return flowlog.Update{ID: r.lastID, First: true, SentDelta: sent, Record: flowlog.Record{
		Protocol: 6, Start: time.Now(), End: time.Now(), Sent: sent, Replied: true,
		Source:      flowlog.Endpoint{Addr: netip.MustParseAddr(source), Port: sourcePort},
		Destination: flowlog.Endpoint{Addr: netip.MustParseAddr(destination), Port: port},
	}}
}

func (r *rig) add(host int, u flowlog.Update) { r.stores[host-1].Add(&u) }

func (r *rig) addBoth(u flowlog.Update) {
	r.add(1, u)
	r.add(2, u)
}

// deny records a connection that h1 sends and h2 drops twice.
func (r *rig) deny(u flowlog.Update) {
	u.Replied = false
	for range 2 {
		r.stores[1].Deny(new(u), Ingress, []flowlog.Rule{{Policy: "shop/db"}})
	}
	u.Open = true
	r.add(1, u)
}

func viaService(u flowlog.Update) flowlog.Update {
	u.Service.Addr = netip.MustParseAddrPort("10.96.0.1:5432")
	return u
}

func TestEachConnectionCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig()
		for range 2 { // the client reuses its port
			u := r.connection(web, 1000, db, 80)
			r.add(1, viaService(u))
			r.add(2, u)
			time.Sleep(time.Second)
		}
		outside := r.connection("192.0.2.7", 2000, db, 80)
		outside.SourceNAT = netip.MustParseAddrPort(host1 + ":3000")
		r.add(1, outside)
		r.add(2, r.connection(host1, 3000, db, 80))
		time.Sleep(time.Second)
		r.deny(r.connection(web, 1001, db, 22))
		time.Sleep(time.Second)
		r.add(2, r.connection(web, 1002, db, 443)) // h1 has lost this record

		var table strings.Builder
		require.NoError(t, new(Table).Write(&table, r.Records(t.Context(), Filter{}).Records))
		var lines []string
		for line := range strings.Lines(table.String()) {
			lines = append(lines, strings.Join(strings.Fields(line)[1:], " "))
		}
		const rules = "egress rule 1 of shop/web; ingress rule 2 of shop/db"
		require.Equal(t, []string{
			"SOURCE DESTINATION PORT SENT RECEIVED STATE DETAILS",
			"shop/web-1 shop/db tcp/80 100 B 0 B closed via shop/database; " + rules,
			"shop/web-1 shop/db tcp/80 100 B 0 B closed via shop/database; " + rules,
			"192.0.2.7 shop/db tcp/80 100 B 0 B closed " + rules,
			"shop/web-1 shop/db tcp/22 100 B 0 B denied no ingress rule of shop/db matches",
			"shop/web-1 shop/db tcp/443 100 B 0 B closed",
		}, lines)

		var edges []string
		for _, e := range r.Edges(t.Context(), Filter{}).Edges {
			edges = append(edges, fmt.Sprintln(e.Source.Addr, e.Destination.Port, e.Connections, e.Denied, e.Sent.Bytes))
		}
		require.Equal(t, []string{web + " 443 1 0 100\n", web + " 22 1 1 100\n", "192.0.2.7 80 1 0 100\n", web + " 80 2 0 200\n"}, edges)
		require.Len(t, r.Edges(t.Context(), Filter{Denied: true}).Edges, 1)

		count := func(policy, direction string, rule int, connections, packets uint64) api.RuleStats {
			return api.RuleStats{Policy: policy, Direction: direction, Rule: rule, Connections: connections, Packets: packets, Bytes: 100 * packets}
		}
		existing := []api.RuleStats{count("shop/db", Ingress, 0, 0, 0), count("shop/db", Ingress, 1, 0, 0), count("shop/db", Ingress, 2, 0, 0)}
		require.Equal(t, []api.RuleStats{existing[1], count("shop/db", Ingress, 2, 3, 3), count("shop/db", Ingress, 0, 1, 2)},
			r.Rules(t.Context(), Filter{}, existing).Rules, "shop/web has been deleted")
	})
}

func TestFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig()
		r.addBoth(r.connection(web, 1, db, 1))
		seen := make(chan string, 100)
		go r.Follow(t.Context(), Filter{}, func(result Result) error {
			for _, record := range result.Records {
				seen <- fmt.Sprint(record.Destination.Port, " ", state(record))
			}
			return nil
		})
		expect := func(want ...string) {
			t.Helper()
			time.Sleep(10 * time.Second)
			var got []string
			for range len(seen) {
				got = append(got, <-seen)
			}
			require.Equal(t, want, got)
		}
		expect("1 closed")

		long := r.connection(web, 2, db, 2)
		long.Open = true
		r.addBoth(long)
		expect("2 open")
		long.Open, long.First = false, false
		r.add(1, long)
		expect("2 closed")
		r.add(2, long)
		expect()

		denied := r.connection(web, 3, db, 3)
		r.deny(denied)
		expect("3 denied")
		time.Sleep(4 * time.Minute)
		denied.Replied, denied.First = false, false
		r.add(1, denied) // the entry on the source's host expires
		expect()
	})
}

func TestWarnings(t *testing.T) {
	r := newRig()
	r.Hosts = func() []Host { return []Host{{1, "h1", true}, {2, "h2", true}, {3, "h3", false}} }
	r.Call = func(_ context.Context, to peer.Name, _ Request) (Response, error) {
		if to == 2 {
			return Response{}, errors.New("no answer")
		}
		return Response{Recorder: snapshot.Recorder{Dropped: 7}}, nil
	}
	require.Equal(t, []string{
		"host h1 has dropped 7 flow events since its daemon started", "the records of host h2 are missing: no answer", "flow records are off on these hosts: h3",
	}, r.Records(t.Context(), Filter{}).Warnings)
}

func TestNamesArriveLateAndAddressesAreReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig()
		const job = "10.0.0.3"
		for i, name := range []string{"first", "second"} {
			if i > 0 {
				r.names[job] = flowlog.Identity{Name: name, Host: "h1"}
			}
			r.add(1, r.connection(job, uint16(i), web, 80))
			r.names[job] = flowlog.Identity{Name: name, Host: "h1"}
			r.stores[0].Refresh()
			time.Sleep(2 * time.Second)
		}
		records := r.Records(t.Context(), Filter{}).Records
		require.Equal(t, []string{"first", "second"}, []string{records[0].Source.Name, records[1].Source.Name})
		require.Len(t, r.Edges(t.Context(), Filter{}).Edges, 2)
	})
}

func TestDenyRule(t *testing.T) {
	r := newRig()
	s, rule := r.stores[1], flowlog.Rule{Policy: "Admin/platform", Number: 2, Name: "old", Action: "Deny"}
	s.Deny(new(r.connection(web, 1, db, 1)), Ingress, []flowlog.Rule{rule})
	rule.Name = "new"
	u := r.connection(web, 1, db, 2)
	s.Deny(&u, Ingress, []flowlog.Rule{rule})
	require.Equal(t, `denied by ingress rule 2 "new" of Admin/platform`, details(u.Record))
	var table strings.Builder
	require.NoError(t, WriteRules(&table, s.Rules()))
	require.Regexp(t, `BYTES\nAdmin/platform +ingress +2 "new" denied +1 .*\n$`, table.String(), "one line, as in the metrics")
}

func TestStoreIsBounded(t *testing.T) {
	r := newRig()
	s := r.stores[1]
	start := s.Respond(Request{Kind: kindRecords}).Cursor
	const scanned = maxEdges + 100
	for port := range uint16(scanned) {
		s.Deny(new(r.connection(web, 1, db, 100+port)), Ingress, []flowlog.Rule{{Policy: fmt.Sprint("shop/", port)}})
	}
	require.Equal(t, []int{maxJournal, maxJournal, maxEdges, maxEdges, maxYoung, maxRules + 1},
		[]int{len(s.journal), len(s.denials), len(s.edges), s.lru.Len(), len(s.young), len(s.rules)})
	for _, kind := range []string{kindRecords, kindEdges} {
		got := s.Respond(Request{Kind: kind, After: start, Filter: Filter{Limit: 1 << 30}})
		require.Equal(t, MaxLimit, len(got.Records)+len(got.Edges))
		require.EqualValues(t, scanned-MaxLimit, got.Omitted)
	}
	s.KeepRules(nil)
	require.Len(t, s.Rules(), 1)
}

// The source's host sees a connection that the destination's host denies as an ordinary connection.
func TestRemoteDenialIsNotAllowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig()
		edge := func(port string) Edge {
			f, err := ParseFilter(url.Values{"port": {port}})
			require.NoError(t, err)
			edges := r.Edges(t.Context(), f).Edges
			require.Len(t, edges, 1)
			return edges[0]
		}
		r.deny(r.connection(web, 1000, db, 22))
		unlogged := r.connection(web, 1001, db, 22)
		unlogged.Replied = false
		r.add(1, unlogged)
		require.EqualValues(t, []uint64{2, 2}, []uint64{edge("22").Connections, edge("22").Denied})
		require.Zero(t, edge("22").LastAllowed)

		before := r.connection(web, 1002, db, 80)
		r.add(1, before)
		r.add(2, before)
		time.Sleep(time.Hour) // a policy is added meanwhile
		r.deny(r.connection(web, 1003, db, 80))
		require.EqualValues(t, []uint64{2, 1}, []uint64{edge("80").Connections, edge("80").Denied})
		require.WithinDuration(t, before.End, edge("80").LastAllowed, 0)
		require.WithinDuration(t, time.Now(), edge("80").LastDenied, 0)
	})
}

func TestEdgeLimitAppliesToTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig()
		r.add(1, r.connection(web, 1000, "192.0.2.1", 80))
		time.Sleep(time.Second)
		r.add(2, r.connection(db, 1000, "192.0.2.1", 80))
		require.Len(t, r.Edges(t.Context(), Filter{}).Edges, 2)
		got := r.Edges(t.Context(), Filter{Limit: 1})
		require.Len(t, got.Edges, 1)
		require.Equal(t, "db", got.Edges[0].Source.Name)
		require.Len(t, got.Warnings, 1)
	})
}

func TestFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig()
		r.add(1, viaService(r.connection(web, 1000, db, 80)))
		time.Sleep(time.Minute)
		for want, queries := range []string{
			"from=db to=web with=shop namespace=web host=h3 port=1000 protocol=udp denied=true since=59s to=other/db from=10.0.0.2/31 from=database from=shop/",
			"from=web from=WEB-1 from=shop/web from=deployment/web to=postgres to=store/postgres to=database to=10.96.0.1 with=10.0.0.0/30 " +
				"namespace=+Shop host=h2 port=80 port=5432 protocol=TCP protocol=6 denied=false since=1m",
		} {
			for query := range strings.FieldsSeq(queries) {
				values, _ := url.ParseQuery(query)
				f, err := ParseFilter(values)
				require.NoError(t, err)
				require.Len(t, r.Records(t.Context(), f).Records, want, query)
			}
		}
		source := r.Records(t.Context(), Filter{}).Records[0].Source
		byID := Filter{From: "0123abcd", Containers: map[string][]flowlog.Endpoint{"0123abcd": {source}}}
		require.Len(t, r.Records(t.Context(), byID).Records, 1)
		byID.Containers["0123abcd"][0].Name = "the next owner of the address"
		require.Empty(t, r.Records(t.Context(), byID).Records)
	})
	for query := range strings.FieldsSeq("port=0 port=65536 limit=4001 limit=-1 protocol=http since=5 since=-1s denied=maybe from= to=10.0.0.0/33 colour=red") {
		values, _ := url.ParseQuery(query)
		_, err := ParseFilter(values)
		name, _, _ := strings.Cut(query, "=")
		require.ErrorContains(t, err, name+` "`)
	}
}

func FuzzParseFilter(f *testing.F) {
	f.Add("from=shop/web&to=[fd00::1]&port=80&protocol=tcp&since=5m&limit=3&denied=1")
	f.Fuzz(func(t *testing.T, query string) {
		values, _ := url.ParseQuery(query)
		if filter, err := ParseFilter(values); err == nil {
			filter.matcher()(&Edge{})
			require.LessOrEqual(t, filter.Limit, MaxLimit)
		}
	})
}

func TestDeniedNames(t *testing.T) {
	r := newRig()
	for _, name := range []string{"files.example", "cdn.example", "files.example"} {
		u := r.connection(web, 0, host1, 53)
		u.Replied, u.DeniedName = false, name
		r.stores[0].Deny(&u, Egress, []flowlog.Rule{{Policy: AllowTo}})
	}
	var out strings.Builder
	require.NoError(t, new(Table).Write(&out, r.Records(t.Context(), Filter{Denied: true}).Records))
	for _, name := range []string{"files.example", "cdn.example"} {
		require.Equal(t, 1, strings.Count(out.String(), "no allow-to rule of shop/web-1 matches the name "+name), out.String())
	}
}

func TestTableEscapesNames(t *testing.T) {
	var out strings.Builder
	record := flowlog.Record{Source: flowlog.Endpoint{Identity: flowlog.Identity{Name: "a\x1b[2J\nb"}}, Sent: flowlog.Counters{Bytes: 1<<64 - 1}}
	require.NoError(t, new(Table).Write(&out, []flowlog.Record{record}))
	require.NotContains(t, out.String(), "\x1b")
	require.Equal(t, 2, strings.Count(out.String(), "\n"))
	require.Contains(t, out.String(), "18.4 EB")
}

func BenchmarkAdd(b *testing.B) {
	r := newRig()
	u := r.connection(web, 1000, db, 80)
	b.ReportAllocs()
	for b.Loop() {
		r.stores[0].Add(&u)
	}
}
