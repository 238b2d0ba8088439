package rules

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/base/ratelimit"
)

const (
	// deniedNamesRate is the number of denied names that are reported in a second, as for denied packets.
	deniedNamesRate = 500
	// A workload must not be able to fill the host's log, so only a few names are logged above the debug level.
	loggedNamesBurst    = 10
	loggedNamesInterval = 6 * time.Second
)

// deniedNames passes denied queries from the resolver, which must not wait, to the log and the hooks.
type deniedNames struct {
	queue chan deniedQuery // drops further queries while it is full

	mu    sync.Mutex
	limit ratelimit.Limiter
}

type deniedQuery struct {
	screen.Query
	port string
}

func newDeniedNames() *deniedNames {
	return &deniedNames{
		queue: make(chan deniedQuery, deniedNamesRate),
		limit: ratelimit.Limiter{Interval: time.Second / deniedNamesRate, Burst: deniedNamesRate},
	}
}

// denyName reports a query that the allow-to list of the workload at a port has denied. It does not block.
func (m *Manager) denyName(port string, q screen.Query) {
	d := m.deniedNames
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.queue) < cap(d.queue) && d.limit.Allow(time.Now()) {
		d.queue <- deniedQuery{q, port}
	}
}

// reportNames passes the denied names to the log and to the hooks, until ctx is canceled.
func (m *Manager) reportNames(ctx context.Context) {
	logged := ratelimit.Limiter{Interval: loggedNamesInterval, Burst: loggedNamesBurst}
	for {
		var q deniedQuery
		select {
		case q = <-m.deniedNames.queue:
		case <-ctx.Done():
			return
		}
		d, restricted := m.describe(q)
		if !restricted {
			continue
		}
		level := slog.LevelDebug
		if logged.Allow(time.Now()) {
			level = slog.LevelInfo
		}
		m.cfg.Log.Log(ctx, level, "name denied by access rules", "container", d.Workload, "name", d.Name)
		if m.denied != nil {
			m.denied(d)
		}
	}
}

// describe returns the denial for a query, unless the workload has lost its list in the meantime.
func (m *Manager) describe(q deniedQuery) (d allow.Denial, restricted bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := m.byPort[q.port]
	if w == nil || w.lists[acl.Egress] == nil {
		return allow.Denial{}, false
	}
	d.Name = harmless(q.Text)
	d.Connection = allow.Connection{Source: q.Client, Destination: m.resolverOf(q.Client), Protocol: allow.UDP, Port: dnsPort}
	if q.TCP {
		d.Protocol = allow.TCP
	}
	reason := fmt.Sprintf("the allow-to list of %s (%s) has no rule for the name %s", w.id, w.lists[acl.Egress].summary(), d.Name)
	d.Decision = allow.Decision{Denied: true, Workload: w.id, Reason: reason}
	return d, true
}

// harmless converts a name in presentation format to the form of allow.Denial.Name. The presentation format leaves
// characters alone that mean something to a shell or a browser.
func harmless(text string) string {
	var b strings.Builder
	quoted := false // by a backslash
	for _, c := range []byte(strings.ToLower(strings.TrimSuffix(text, "."))) {
		isDigit := '0' <= c && c <= '9'
		switch {
		case c == '\\' && !quoted:
			quoted = true
			continue
		case quoted && isDigit: // the start of \DDD
			b.Write([]byte{'\\', c})
		case !quoted && (isDigit || 'a' <= c && c <= 'z' || c == '-' || c == '_' || c == '.'):
			b.WriteByte(c)
		default:
			fmt.Fprintf(&b, `\%03d`, c)
		}
		quoted = false
	}
	return cmp.Or(b.String(), ".")
}

// resolverOf returns the resolver's address in the subnet of a client. That address shares the longest prefix with the client.
func (m *Manager) resolverOf(client netip.Addr) netip.Addr {
	for bits := client.BitLen(); bits >= 0; bits-- {
		if i := slices.IndexFunc(m.resolvers, netip.PrefixFrom(client, bits).Contains); i >= 0 {
			return m.resolvers[i]
		}
	}
	if client.Is4() {
		return netip.IPv4Unspecified()
	}
	return netip.IPv6Unspecified()
}

// serialized returns a function that calls hook for one denial at a time, or nil if hook is nil.
func serialized(hook func(allow.Denial)) func(allow.Denial) {
	if hook == nil {
		return nil
	}
	var mu sync.Mutex
	return func(d allow.Denial) {
		mu.Lock()
		defer mu.Unlock()
		hook(d)
	}
}
