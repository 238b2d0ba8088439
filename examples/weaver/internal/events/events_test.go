package events

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCompare(t *testing.T) {
	before := State{
		Hosts:      map[string]string{"1": "a", "2": "b"},
		Links:      map[string]Link{"2": {Host: "b", Overlay: "fastdp2", Encrypted: true, Works: true}},
		Containers: map[string]string{"web": "10.32.0.1"},
		Names:      map[string]string{"web.weave.local.": "10.32.0.1"},
		Drops:      map[string]uint64{"no_route": 2},
		Problems:   []string{"no address"},
	}
	require.Empty(t, compare(before, before))
	now := State{
		Hosts:      map[string]string{"1": "a", "3": "c"},
		Links:      map[string]Link{"3": {Host: "c", Reason: "no answer"}},
		Containers: map[string]string{"db": "10.32.0.2"},
		Names:      map[string]string{"web.weave.local.": "10.32.0.2"},
		Drops:      map[string]uint64{"no_route": 5},
		Problems:   []string{"no disk"},
	}
	var texts []string
	for _, e := range compare(before, now) {
		mark := ""
		if e.Bad {
			mark = "! "
		}
		texts = append(texts, mark+e.Text)
	}
	require.Equal(t, []string{
		"! b left the cluster or is unreachable", "c joined the cluster",
		"! link to b closed", "! link to c is down: no answer",
		"db is attached 10.32.0.2", "web is detached 10.32.0.1",
		"web.weave.local. resolves to 10.32.0.2", "! 3 frames dropped: no route", "! no disk", "resolved: no address",
	}, texts)
}

// TestCompareDetours checks that every change of the way to a host is an event, and that a reason which
// only counts the seconds is not.
func TestCompareDetours(t *testing.T) {
	down := func(detour, silence string) Link {
		return Link{Host: "b", Overlay: "sleeve2", Detour: detour, Reason: detour + ": no answer for " + silence}
	}
	direct := Link{Host: "b", Overlay: "sleeve2", Works: true}
	before := direct
	for _, step := range []struct {
		link Link
		want string // empty: no event
	}{
		{down("relayed via c", "1s"), "link to b is down: relayed via c: no answer for 1s"},
		{down("relayed via c", "2s"), ""},
		{down("relayed via d", "3s"), "link to b is down: relayed via d: no answer for 3s"},
		{down("unreachable", "4s"), "link to b is down: unreachable: no answer for 4s"},
		{direct, "link to b uses sleeve2, unencrypted"},
	} {
		list := compare(State{Links: map[string]Link{"2": before}}, State{Links: map[string]Link{"2": step.link}})
		before = step.link
		if step.want == "" {
			require.Empty(t, list)
			continue
		}
		require.Len(t, list, 1)
		require.Equal(t, step.want, list[0].Text)
		require.Equal(t, !step.link.Works, list[0].Bad)
	}
}

// TestRecorder checks when a change is seen: after ten seconds, or soon after Poke, or within a second if something watches.
func TestRecorder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hosts atomic.Int64
		r := NewRecorder(func() State {
			s := State{Hosts: map[string]string{}}
			for i := range hosts.Load() {
				s.Hosts[fmt.Sprint(i)] = ""
			}
			return s
		})
		first := r.Last()
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 2)
		go func() { ended <- r.Run(ctx) }()
		synctest.Wait()
		hosts.Store(1)
		time.Sleep(idleInterval - time.Second)
		require.Equal(t, first, r.Last())
		time.Sleep(2 * time.Second)
		require.Equal(t, first+1, r.Last())
		hosts.Store(2)
		r.Poke()
		time.Sleep(watchedInterval + time.Millisecond)
		require.Equal(t, first+2, r.Last())

		seen := make(chan []Event, 3*Kept)
		go func() { ended <- r.Watch(ctx, first+1, func(list []Event) error { seen <- list; return nil }) }()
		require.Len(t, <-seen, 1, "only those after the first")
		time.Sleep(settleTime + time.Millisecond)
		hosts.Store(2 + Kept)
		began := time.Now()
		require.Len(t, <-seen, maxPerChange)
		require.LessOrEqual(t, time.Since(began), watchedInterval)

		for range Kept {
			r.Add(Event{})
		}
		list, _ := r.After(0)
		require.Len(t, list, Kept)
		require.Equal(t, r.Last(), list[Kept-1].ID)
		require.Greater(t, NewRecorder(nil).Last(), r.Last(), "the page skips lower IDs after a restart of the daemon")
		cancel()
		<-ended
		<-ended
	})
}

func TestLog(t *testing.T) {
	var out bytes.Buffer
	l := NewLog(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelError}))
	r := NewRecorder(func() State { return State{} })
	l.Record(r)
	log := slog.New(l).With("peer", "a")
	log.Debug("one")
	log.Info("two")
	log.Warn("three", "err", fmt.Errorf("x\ny"))
	log.Error("four")
	require.Equal(t, 3, bytes.Count([]byte(l.Lines()), []byte("\n")))
	require.Contains(t, l.Lines(), "msg=two peer=a\n")
	require.Equal(t, 1, bytes.Count(out.Bytes(), []byte("\n")))
	list, _ := r.After(0)
	require.Len(t, list, 2)
	require.Equal(t, "three, peer a, err x; y", list[0].Text)
	for range 3 * keptLines {
		log.Info("more")
	}
	require.Less(t, len(l.lines.list), keptLines+1)
}
