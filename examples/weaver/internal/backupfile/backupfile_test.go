package backupfile

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/mesh/peer"
)

func sample(t testing.TB) string {
	text, err := os.ReadFile("testdata/cluster.yaml")
	require.NoError(t, err)
	return string(text)
}

func parse(t *testing.T, text string) backup.Cluster {
	t.Helper()
	f, err := Parse([]byte(text))
	require.NoError(t, err, text)
	return f.Cluster
}

func format(t *testing.T, c backup.Cluster) string {
	text, err := Format(c)
	require.NoError(t, err)
	return escape.Text(string(text)) // as standard output does
}

func TestSample(t *testing.T) {
	c := parse(t, sample(t))
	require.Equal(t, sample(t), format(t, c))

	db, job := c.Hosts[0].Workloads[0], c.Hosts[0].Workloads[1]
	require.Equal(t, &allow.List{}, db.AllowTo)
	require.Nil(t, job.AllowTo)

	byHand := strings.NewReplacer(`"web:5432"`, "[web:5432]", "tap: true", "tap: Yes", `"none"`, "none # closed")
	require.Equal(t, c, parse(t, "---\n"+byHand.Replace(sample(t))+"---\n"))
}

// Backups that release 0.8 has stored contain such text without quotes.
func TestFullWidthTextIsKept(t *testing.T) {
	c := parse(t, strings.Replace(sample(t), "id: db", "id: ｄｂ", 1))
	require.Equal(t, "ｄｂ", c.Hosts[0].Workloads[0].ID)
}

func TestMistakesNameTheirLine(t *testing.T) {
	for _, c := range []struct{ old, next, want string }{
		{"version: 1", "policies: []\nversion: 2", `line 3: unknown format version "2"`},
		{"version: 1\n", "", "line 2: version is missing"},
		{"name: blog", "name: shop", "line 8: network shop is listed twice"},
		{"name: blog", "name: my blog", "line 7: invalid network name"},
		{"10.41.0.0/24", "10.40.0.0/16", "line 8: 10.40.0.0/24 overlaps network blog"},
		{"10.41.0.0/24", "10.41.0.1/24", "line 7: 10.41.0.1/24 has host bits set"},
		{"10.41.0.0/24", "10.99.0.0/24", "line 7: 10.99.0.0/24 is not in the range"},
		{"0.0.0.0/0", "192.168.0.0/16", "line 16: only an exit route"},
		{"192.0.2.7", "192.0.2.7/24", "line 18: address: invalid value"},
		{"tap: true", "tap: maybe", "line 21: tap: invalid value"},
		{"tap: true", "tap: true\n        tap: false", "line 22: tap is already set in line 21"},
		{"  network: shop", "  network: shpo", `line 22: network "shpo" is not listed`},
		{"  network: shop", "  network:", "line 22: network: the value is empty"},
		{"  network: shop", "", "line 23: 10.40.0.1/24 is in network shop"},
		{"10.40.0.1/24", "10.41.0.1/24", "line 23: 10.41.0.1/24 is not in network shop"},
		{"10.40.0.1/24", "10.40.0.2/24", "line 23: 10.40.0.2 is also the address of host"},
		{"10.40.0.1/24", "10.40.0.255/24", "line 23: 10.40.0.255/24 is a network or broadcast address"},
		{"10.40.0.1/24", "10.40.0.9/24", "line 24: in a named network, the MAC address"},
		{"10.40.0.3", "10.40.0.1", "line 25: 10.40.0.1 is also the address of db"},
		{"allowFrom", "allow-from", `line 26: unknown key "allow-from"`},
		{`"web:5432"`, "web:99999", "line 26: allowFrom: "},
		{`"web:5432"`, "!web any", "line 26: YAML anchors, aliases and tags"},
		{`"web:5432"`, "@internet", "line 26: "},
		{`"web:5432"`, "*web", "line 26: "},
		{`"none"`, "", "line 27: allowTo: write rules"},
		{`"none"`, "null", "line 27: allowTo: write rules"},
		{`"none"`, `""`, "line 27: allowTo: write rules"},
		{`"none"`, "[]", "line 27: allowTo: write rules"},
		{`allowTo: "none"`, "", "line 20: allowTo is missing"},
		{"id: job", "id: db", "line 28: workload db is listed twice"},
		{"[10.32.0.9/12]", "[]", "line 29: a workload needs an address"},
		{"[10.32.0.9/12]", "", "line 29: addresses: want a list"},
		{"        labels", "       labels", "line 30: "},
		{"        labels", "\tlabels", "line 30: "},
		{"version: 1", "version:\u00a01", "line 3: "},
		{"# An", "```yaml\n# An", "line 1: "},
		{"# An", "// An", "line 2: "},
		{"9/12]", "9/12", "line 30: "},
		{"ü", "\xfc", "line 31: invalid character"},
		{"hosts:\n", "---\nhosts:\n", "line 9: a second YAML document"},
	} {
		_, err := Parse([]byte(strings.Replace(sample(t), c.old, c.next, 1)))
		assert.ErrorContains(t, err, c.want)
	}
}

// TestTruncationOpensNothing cuts a file at every byte, as a full disk may do.
func TestTruncationOpensNothing(t *testing.T) {
	whole := parse(t, sample(t))
	text := format(t, whole)

	for size := range len(text) {
		f, err := Parse([]byte(text[:size]))
		if err != nil {
			continue
		}
		for _, h := range f.Cluster.Hosts {
			require.Subset(t, whole.Hosts[0].Workloads, h.Workloads)
			require.Subset(t, whole.Hosts[0].Routes, h.Routes)
		}
	}
}

func TestOversizedInput(t *testing.T) {
	for _, text := range []string{strings.Repeat("#", MaxSize+1), "[" + strings.Repeat("1,", MaxSize/3)} {
		_, err := Parse([]byte(text))
		require.ErrorContains(t, err, "too large")
	}
}

// awkward has text that means something else in YAML, or that a terminal must not show.
var awkward = []string{
	"null", "~", "true", "no", "012", "1e3", "2027-01-01", "<<", "a: b", "a #b", "*x", "- x", "[x", "a\"b", `a\n`,
	"ü", "a\u202eb", "a\u2028b", "a\U000e0041b", "a\ufeffb", strings.Repeat("long ", 50) + "text",
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func randomWorkload(t *testing.T, r *rand.Rand, host, number int) backup.Workload {
	list := func() *allow.List {
		l, err := allow.Parse(pick(r, "any", "none", "none,@refuse", "null", "*", "@internet:443", "[fd00::1]:53/udp, *.example.com", "any:80"))
		require.NoError(t, err)
		return l
	}

	w := backup.Workload{
		ID:           awkward[(host+number)%len(awkward)],
		TAP:          pick(r, false, true),
		DefaultRoute: pick(r, false, true),
		Names:        pick(r, nil, []string{"null", "*.web", "1"}),
		MAC:          pick(r, "", fmt.Sprintf("12:00:00:00:%02d:%02d", host, number)),
		Gateway:      pick(r, netip.Addr{}, netip.MustParseAddr("10.33.0.1")),
		Queues:       r.IntN(3),
		Labels:       pick(r, nil, map[string]string{pick(r, awkward...): pick(r, awkward...), "": pick(r, "", " a\r\n\x00\t")}),
		AllowFrom:    list(),
		AllowTo:      list(),
	}
	for _, pattern := range []string{"10.32.%d.%d/12", "fd00::%d:%d/64"}[:1+r.IntN(2)] {
		w.Addresses = append(w.Addresses, netip.MustParsePrefix(fmt.Sprintf(pattern, host, 10+number)))
	}
	return w
}

func TestRandomRoundTrips(t *testing.T) {
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 0))
		c := parse(t, sample(t))
		for host := range r.IntN(4) {
			h := backup.Host{Nickname: pick(r, awkward...), Peer: peer.Name(1 + r.Uint64N(1<<47)), Missed: pick(r, "", "it is: down")}
			for number := range r.IntN(len(awkward)) {
				h.Workloads = append(h.Workloads, randomWorkload(t, r, host, number))
			}
			c.Hosts = append(c.Hosts, h)
		}

		require.Equal(t, c, parse(t, format(t, c)), "seed %d", seed)
	}
}

func FuzzParse(f *testing.F) {
	f.Add(sample(f))
	f.Add(`{"version": 1, "hosts": [{"nickname": "a", "routes": [{"prefix": "::/0"}]}]}`)
	f.Add("version: &a 1\nhosts: [*a]")

	f.Fuzz(func(t *testing.T, text string) {
		if file, err := Parse([]byte(text)); err == nil {
			require.Equal(t, file.Cluster, parse(t, format(t, file.Cluster)))
		}
	})
}

func TestManual(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/reference/backup.md")
	require.NoError(t, err)

	_, rest, _ := strings.Cut(string(page), "```yaml\n")
	example, _, _ := strings.Cut(rest, "```")
	require.Equal(t, header+example, format(t, parse(t, example)))
}
