package mesh

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// A logScript drives a pathLog with a clock of its own, as health does with a timer.
type logScript struct {
	pathLog
	now, next  time.Time
	neighbours map[peer.Name]*neighbour
	heldDown   []peer.Name
	lines      []string
}

func newLogScript(neighbours int) *logScript {
	s := &logScript{now: time.Unix(1e9, 0), neighbours: map[peer.Name]*neighbour{}}
	for i := 1; i <= neighbours; i++ {
		s.neighbours[peer.Name(i)] = &neighbour{}
	}
	return s
}

func (s *logScript) Write(line []byte) (int, error) {
	s.lines = append(s.lines, strings.TrimSpace(string(line)))
	return len(line), nil
}

func (s *logScript) writeDue() {
	brief := func(_ []string, a slog.Attr) slog.Attr {
		switch a.Key {
		case slog.MessageKey, "count", "stalls":
			return a
		case "peer":
			return slog.Uint64(a.Key, uint64(a.Value.Any().(peer.Name)))
		}
		return slog.Attr{}
	}
	s.next = s.flush(s.now, slog.New(slog.NewTextHandler(s, &slog.HandlerOptions{ReplaceAttr: brief})), s.neighbours)
}

func (s *logScript) set(state pathState, names ...peer.Name) {
	for _, name := range names {
		if s.update(s.now, name, state, errors.New("no answer")) {
			s.writeDue()
		}
	}
}

func (s *logScript) wait(d time.Duration) {
	end := s.now.Add(d)
	for !s.next.IsZero() && !s.next.After(end) {
		s.now = s.next
		for _, name := range s.heldDown {
			s.excuse(s.now, name)
		}
		s.writeDue()
	}
	s.now = end
}

// stall takes paths down one after the other, and lets them recover together.
func (s *logScript) stall(names ...peer.Name) {
	for _, name := range names {
		s.set(pathDown, name)
		s.wait(time.Second / time.Duration(len(names)))
	}
	s.set(pathUp, names...)
	s.wait(5 * time.Second)
}

// expect checks the lines since the last call.
func (s *logScript) expect(t *testing.T, lines ...string) {
	t.Helper()
	require.Equal(t, lines, s.lines)
	s.lines = nil
}

func logLine(message string, name peer.Name) string {
	return fmt.Sprintf("msg=%q peer=%d", message, uint64(name))
}

func peersUpTo(last peer.Name) (names []peer.Name) {
	for name := range last {
		names = append(names, name+1)
	}
	return names
}

func TestPathLogReportsSingleFailuresAtOnce(t *testing.T) {
	s := newLogScript(3)
	for range 2 {
		s.set(pathDown, 1)
		s.expect(t, logLine("path to peer down", 1))
		s.set(pathOverTCP, 1)
		s.expect(t, logLine("only TCP reaches peer directly", 1))

		s.wait(time.Hour)
		s.stall(2)
		s.expect(t, logLine("path to peer down", 2), logLine("path to peer up", 2))

		s.set(pathUp, 1)
		s.expect(t, logLine("path to peer up", 1))
		s.wait(stableTime)
		s.expect(t)
		require.Empty(t, s.incidents)
	}
}

func TestPathLogReportsUnstablePathOnce(t *testing.T) {
	s := newLogScript(3)
	for range 100 {
		s.stall(1)
	}
	s.expect(t, logLine("path to peer down", 1), logLine("path to peer up", 1), logLine("path to peer unstable", 1))

	s.set(pathDown, 1)
	s.heldDown = []peer.Name{1}
	s.wait(30 * time.Second)
	s.heldDown = nil
	s.set(pathUp, 1)
	s.wait(stableTime)
	s.expect(t, logLine("path to peer stable again", 1)+" stalls=101")
	require.Empty(t, s.incidents)
}

func TestPathLogShowsLastingFailureOfUnstablePath(t *testing.T) {
	s := newLogScript(3)
	for range 3 {
		s.stall(1, 2)
	}
	s.lines = nil

	// The connection keeps stalling meanwhile.
	for range lastingTime / time.Second {
		s.set(pathOverTCP, 2)
		s.set(pathDown, 2)
		s.wait(time.Second)
	}
	s.expect(t, logLine("path to peer down", 2))

	s.wait(stableTime)
	require.Len(t, s.lines, 1)
	require.Contains(t, s.lines[0], logLine("path to peer stable again", 1))
	s.lines = nil

	s.set(pathUp, 2)
	s.expect(t, logLine("path to peer up", 2))
}

func TestPathLogCombinesPathsOfOneUplink(t *testing.T) {
	s, all := newLogScript(30), peersUpTo(30)

	// Idle paths notice only some of the stalls.
	s.stall(all[:20]...)
	s.expect(t, logLine("path to peer down", 1), `msg="paths to several peers up" count=20`)
	for range 10 {
		s.stall(all...)
		s.stall(all[10:]...)
	}
	s.expect(t, `msg="paths to all peers unstable" count=30`)

	s.set(pathDown, all...)
	s.wait(time.Minute)
	s.set(pathUp, all...)
	s.wait(stableTime)
	s.expect(t,
		`msg="paths to all peers down" count=30`,
		`msg="paths to all peers up" count=30`,
		`msg="paths to all peers stable again" count=30 stalls=22`)
}

func TestPathLogSeparatesPathsThatFailedTogetherOnce(t *testing.T) {
	s := newLogScript(3)
	s.stall(1, 2)
	s.lines = nil

	for range 3 {
		s.stall(1)
		s.stall(2)
	}
	s.expect(t, logLine("path to peer unstable", 1), logLine("path to peer unstable", 2))
}

func TestPathLogCombinesPathsThatFailedSeparatelyOnce(t *testing.T) {
	s, all := newLogScript(30), peersUpTo(30)
	for _, name := range all {
		s.stall(name)
	}
	s.lines = nil

	s.stall(all...)
	s.expect(t, `msg="paths to all peers unstable" count=30`)
}

func TestPathLogForgetsFormerNeighbours(t *testing.T) {
	s := newLogScript(2)
	s.set(pathDown, 1, 2)
	clear(s.neighbours)
	s.wait(stableTime)

	s.expect(t, logLine("path to peer down", 1))
	require.Empty(t, s.incidents)
}
