package simulation

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// A report includes the daemons' logs from logBefore before its first violation until logAfter after it.
	logBefore = 4 * time.Second
	logAfter  = time.Second

	maxViolations = 8 // in a report
)

// A history records what has happened. It is safe for concurrent use.
type history struct {
	began     time.Time
	logBefore time.Duration

	mu         sync.Mutex
	notes      []entry
	logs       []entry
	violations []entry
}

type entry struct {
	at   time.Time
	text string
}

func newHistory() *history { return &history{began: time.Now(), logBefore: logBefore} }

func (h *history) add(list *[]entry, at time.Time, text string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	*list = append(*list, entry{at, text})
}

// note records an operation, or the beginning or end of a fault.
func (h *history) note(format string, args ...any) {
	h.add(&h.notes, time.Now(), fmt.Sprintf(format, args...))
}

// violate records that a promise was broken at some time, which may have passed.
func (h *history) violate(at time.Time, promise, format string, args ...any) {
	h.add(&h.violations, at, fmt.Sprintf("VIOLATED %q: %s", promise, fmt.Sprintf(format, args...)))
}

func (h *history) failed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.violations) > 0
}

// clock formats a time as the seconds since the simulation began.
func (h *history) clock(at time.Time) string { return fmt.Sprintf("%.3f", at.Sub(h.began).Seconds()) }

// logger returns the logger for a host's daemon. It also passes each line to read.
func (h *history) logger(of *host, read func(line string)) *slog.Logger {
	omitTime := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey || a.Key == slog.LevelKey {
			return slog.Attr{}
		}
		return a
	}
	return slog.New(slog.NewTextHandler(logWriter{h, of, read}, &slog.HandlerOptions{ReplaceAttr: omitTime}))
}

type logWriter struct {
	history *history
	host    *host
	read    func(line string)
}

func (w logWriter) Write(line []byte) (int, error) {
	text := strings.TrimPrefix(strings.TrimSpace(string(line)), "msg=")
	w.history.add(&w.history.logs, time.Now(), fmt.Sprintf("    %s: %s", w.host, text))
	w.read(text)
	return len(line), nil
}

// report returns "" if there is no violation. Otherwise it lists the violations, and then the history.
func (h *history) report() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.violations) == 0 {
		return ""
	}

	byTime := func(a, b entry) int { return a.at.Compare(b.at) }
	violations := slices.SortedStableFunc(slices.Values(h.violations), byTime)
	violations = violations[:min(len(violations), maxViolations)]

	first := violations[0].at
	logs := slices.DeleteFunc(slices.Clone(h.logs), func(e entry) bool {
		return e.at.Before(first.Add(-h.logBefore)) || e.at.After(first.Add(logAfter))
	})
	all := slices.Concat(h.notes, logs, violations[:1])
	slices.SortStableFunc(all, byTime)

	return h.format(violations) + "history, in simulated seconds:\n" + h.format(all)
}

func (h *history) format(entries []entry) string {
	var text strings.Builder
	for _, e := range entries {
		fmt.Fprintf(&text, "%8s  %s\n", h.clock(e.at), e.text)
	}
	return text.String()
}
