package kube

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"time"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	pollInterval = time.Second
	// settleTime is how long a file must stay unchanged before its content is used. A file that is
	// rewritten in place may be valid, but incomplete, between two writes.
	settleTime = 100 * time.Millisecond
)

// Watch reads a file as [Read] does, at once and then within a second of each change, until ctx is
// canceled. It passes the objects of every valid version to sync.
//
// If the file is missing, unreadable or invalid, Watch calls report with the error instead, so the
// previous objects stay in effect. It calls report with nil when the file is valid again.
//
// YAML that is cut off can still be valid. Watch therefore also rejects a version that equals the
// previous version up to some point in the middle of a document, and ends there.
func Watch(ctx context.Context, file string, sync func(policy.Objects, Problems), report func(error)) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	w := watcher{file: file, sync: sync}
	for reported := ""; ; {
		switch err := w.poll(); {
		case err == nil && reported != "":
			reported = ""
			report(nil)
		case err != nil && reported != err.Error():
			reported = err.Error()
			report(err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

type watcher struct {
	file string
	sync func(policy.Objects, Problems)

	parsed os.FileInfo // the version that was parsed last, or nil if the file must be read again
	err    error       // why the file is not in effect
	yaml   []byte      // the version in effect, unless it is JSON
}

// poll applies the file if it has changed, and returns why the file is not in effect.
func (w *watcher) poll() error {
	before, _ := os.Stat(w.file) // ReadRegular reports the error
	if sameVersion(before, w.parsed) {
		return w.err
	}
	w.parsed = nil
	text, err := textfile.ReadRegular(w.file, maxJSON)
	if err != nil {
		w.err = err
		return err
	}
	time.Sleep(settleTime)
	if after, _ := os.Stat(w.file); !sameVersion(before, after) && os.SameFile(before, after) {
		return w.err
	}
	w.parsed, w.err = before, nil
	if err := w.apply(text); err != nil {
		w.err = fmt.Errorf("%s: %w", w.file, err)
	}
	return w.err
}

func (w *watcher) apply(text []byte) error {
	s, problems, err := parse(text)
	if err != nil {
		return err
	}
	if rest, ok := bytes.CutPrefix(w.yaml, text); ok && continuesDocument(rest) {
		return fmt.Errorf(`the file appears truncated after line %d; if you removed the rest on purpose, append a line "---"`,
			lineBreaks(bytes.TrimRight(text, "\n"))+1)
	}
	if w.yaml = text; jsonStart.Match(text) {
		w.yaml = nil
	}
	w.sync(s.Objects(), problems)
	return nil
}

// continuesDocument reports whether YAML text has content before its first document marker.
func continuesDocument(text []byte) bool {
	for line := range bytes.Lines(text) {
		if line = bytes.TrimSpace(line); len(line) > 0 && line[0] != '#' {
			return !bytes.HasPrefix(line, []byte("---")) && !bytes.HasPrefix(line, []byte("..."))
		}
	}
	return false
}

func sameVersion(a, b os.FileInfo) bool {
	return os.SameFile(a, b) && a.ModTime().Equal(b.ModTime()) && a.Size() == b.Size() && a.Mode() == b.Mode()
}
