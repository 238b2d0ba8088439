package events

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// keptLines is the number of lines that a [Log] keeps.
const keptLines = 2000

// Log is a [slog.Handler] that passes every record on to another handler and keeps the most recent
// lines at level Info and above. It can also turn warnings and errors into events.
type Log struct {
	slog.Handler // the next handler
	text         slog.Handler
	lines        *lines
	attrs        []slog.Attr // of all records
}

// lines are the last lines of a log.
type lines struct {
	mu       sync.Mutex
	list     []string
	recorder atomic.Pointer[Recorder] // nil until Record
}

// NewLog returns a Log that passes records on to next.
func NewLog(next slog.Handler) *Log {
	l := &lines{}
	return &Log{next, slog.NewTextHandler(l, nil), l, nil}
}

// Record adds all future warnings and errors to r as events.
func (l *Log) Record(r *Recorder) { l.lines.recorder.Store(r) }

// Lines returns the most recent lines, oldest first.
func (l *Log) Lines() string {
	l.lines.mu.Lock()
	defer l.lines.mu.Unlock()
	return strings.Join(l.lines.list, "")
}

// Write implements [io.Writer]. It gets one line at a time.
func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.list) == keptLines {
		l.list = append([]string(nil), l.list[keptLines/2:]...)
	}
	l.list = append(l.list, string(b))
	return len(b), nil
}

// Enabled implements [slog.Handler].
func (l *Log) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo || l.Handler.Enabled(ctx, level)
}

// Handle implements [slog.Handler].
func (l *Log) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelInfo {
		_ = l.text.Handle(ctx, r) // it does not fail
	}
	if recorder := l.lines.recorder.Load(); recorder != nil && r.Level >= slog.LevelWarn {
		recorder.Add(Event{Kind: KindLog, Bad: true, Text: describe(r, l.attrs)})
	}
	if !l.Handler.Enabled(ctx, r.Level) {
		return nil
	}
	return l.Handler.Handle(ctx, r)
}

// describe returns the message and the attributes in one line.
func describe(r slog.Record, attrs []slog.Attr) string {
	var b strings.Builder
	b.WriteString(r.Message)
	add := func(a slog.Attr) bool {
		b.WriteString(", " + a.Key + " " + strings.ReplaceAll(a.Value.String(), "\n", "; "))
		return true
	}
	for _, a := range attrs {
		add(a)
	}
	r.Attrs(add)
	return b.String()
}

// WithAttrs implements [slog.Handler].
func (l *Log) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &Log{l.Handler.WithAttrs(attrs), l.text.WithAttrs(attrs), l.lines, slices.Concat(l.attrs, attrs)}
}

// WithGroup implements [slog.Handler].
func (l *Log) WithGroup(name string) slog.Handler {
	return &Log{l.Handler.WithGroup(name), l.text.WithGroup(name), l.lines, l.attrs}
}
