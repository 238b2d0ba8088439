package attach

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
)

// fakeHost has only the methods that these tests need.
type fakeHost struct {
	machine.Host
	fake     hostnettest.Fake
	listings int
}

func (h *fakeHost) Detach(ctx context.Context, port string) error { return h.fake.Detach(ctx, port) }

func (h *fakeHost) Ports() ([]string, error) {
	h.listings++
	return h.fake.Ports()
}

func newManager(t *testing.T, c Config) *Manager {
	c.Host, c.Machine, c.Log = new(fakeHost), machine.Real(), slog.New(slog.DiscardHandler)
	c.Hooks = Hooks{Readdressed: func() {}, Gone: func(store.Attachment) {}, Linger: func(store.Attachment, time.Time) time.Duration { return 0 }}
	m, err := New(c)
	require.NoError(t, err)
	return m
}

// TestMissing checks that the exit of a container is not a fault, but the loss of its interface is.
func TestMissing(t *testing.T) {
	list := []store.Attachment{{ID: "ended", NetNS: "/proc/0/ns/net", Port: "p1"}, {ID: "runs", NetNS: "/proc/self/ns/net", Port: "p2"}}
	missing, err := newManager(t, Config{}).Missing(list)
	require.NoError(t, err)
	require.Equal(t, []string{"runs"}, missing)
}

// TestReconcile checks the classification of attachments by the state of their interfaces.
func TestReconcile(t *testing.T) {
	const grace = 10 * time.Second
	start := time.Unix(1000, 0)
	at := func(id string) store.Attachment { return store.Attachment{ID: id, Port: "port-" + id} }
	ids := func(list []store.Attachment) (out []string) {
		for _, att := range list {
			out = append(out, att.ID)
		}
		return out
	}
	for name, tt := range map[string]struct {
		known                  []store.Attachment
		links                  []string
		since                  map[string]time.Time
		delay                  time.Duration
		present, lost, expired []string
		back                   []string
		next                   time.Time
	}{
		"nothing":              {},
		"all is well":          {known: []store.Attachment{at("a"), at("b")}, links: []string{"port-b", "port-a"}, present: []string{"a", "b"}},
		"another daemon's":     {links: []string{"port-x"}},
		"gone":                 {known: []store.Attachment{at("a"), at("b")}, links: []string{"port-b"}, present: []string{"b"}, lost: []string{"a"}, next: start.Add(grace)},
		"gone for a while":     {known: []store.Attachment{at("a")}, since: map[string]time.Time{"a": start.Add(-3 * time.Second)}, next: start.Add(grace - 3*time.Second)},
		"gone for too long":    {known: []store.Attachment{at("a")}, since: map[string]time.Time{"a": start.Add(-grace)}, expired: []string{"a"}},
		"postponed":            {known: []store.Attachment{at("a")}, since: map[string]time.Time{"a": start.Add(-time.Minute)}, delay: time.Minute, next: start.Add(grace)},
		"postponed too little": {known: []store.Attachment{at("a")}, since: map[string]time.Time{"a": start.Add(-time.Minute - grace)}, delay: time.Minute, expired: []string{"a"}},
		"back":                 {known: []store.Attachment{at("a")}, links: []string{"port-a"}, since: map[string]time.Time{"a": start.Add(-grace)}, present: []string{"a"}, back: []string{"a"}},
		"forgotten":            {since: map[string]time.Time{"a": start.Add(-grace)}},
		"nothing of it made":   {known: []store.Attachment{{ID: "a"}}, lost: []string{"a"}, next: start.Add(grace)},
		"the first of two": {
			known: []store.Attachment{at("a"), at("b")}, since: map[string]time.Time{"b": start.Add(-time.Second)},
			lost: []string{"a"}, next: start.Add(grace - time.Second),
		},
	} {
		t.Run(name, func(t *testing.T) {
			delay := func(store.Attachment, time.Time) time.Duration { return tt.delay }
			v := reconcile(tt.known, slices.Sorted(slices.Values(tt.links)), review{since: tt.since, grace: grace, delay: delay}, start)
			require.Equal(t, tt.present, ids(v.present))
			require.Equal(t, tt.back, ids(v.back))
			require.Equal(t, tt.lost, ids(v.lost))
			require.Equal(t, tt.expired, ids(v.expired))
			require.Equal(t, tt.next, v.next)
			require.Len(t, v.since, len(tt.known)-len(tt.present), "no memory of others is kept")
		})
	}
}

// TestReleaseReportsError checks that the reconciler gets the error for a container that cannot be
// released, as on a full disk, so that it logs a persistent error only once.
func TestReleaseReportsError(t *testing.T) {
	s, err := store.Open(nodeext.Prefix(t.TempDir()))
	require.NoError(t, err)
	att := store.Attachment{ID: "web", Port: "none"}
	r := &reconciler{m: newManager(t, Config{Store: s, Known: []store.Attachment{att}})}
	require.NoError(t, s.Close())
	again, err := r.release(t.Context(), review{expired: []store.Attachment{att}})
	require.True(t, again)
	require.ErrorContains(t, err, "release container web")
}

// TestFullDisk checks that a container that cannot be released does not delay the repairs of others.
func TestFullDisk(t *testing.T) {
	s, err := store.Open(nodeext.Prefix(t.TempDir()))
	require.NoError(t, err)
	tasks := new(taskList)
	m := newManager(t, Config{Store: s, Known: []store.Attachment{{ID: "ended", Port: "none"}}})
	Maintain(m, tasks, 0)
	require.NoError(t, s.Close()) // no write succeeds
	_, err = (*tasks)[0](t.Context())
	require.NoError(t, err, "an error would make the task back off")
	_, err = (*tasks)[1](t.Context())
	require.ErrorContains(t, err, "release container ended")
	_, known := m.Get("ended")
	require.True(t, known, "the next pass tries again")
}

type taskList []func(context.Context) ([]string, error)

func (l *taskList) Maintain(_ string, task func(context.Context) ([]string, error)) {
	*l = append(*l, task)
}
func (l *taskList) Wake() {}
