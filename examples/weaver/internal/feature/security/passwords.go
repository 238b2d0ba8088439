package security

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/password"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh/keyring"
)

// The file is polled, because inotify misses changes behind symbolic links, which is how Kubernetes
// updates a Secret. A program may be in the middle of writing the file, so new contents count only once
// they have been read several times in a row. Without a final newline, the last password may be cut off,
// so the wait is longer.
const (
	pollInterval      = time.Second
	readsTerminated   = 2
	readsUnterminated = 10
)

// passwords keeps a router's passwords equal to the password file. It implements [keyring.Router] by
// writing the file, which is therefore the only place where passwords are stored.
type passwords struct {
	keyring.Router
	file    passwordfile.File
	watched bool // the file is a regular file
	log     *slog.Logger

	acceptsWeak bool // a guessable password is only a warning

	mu      sync.Mutex
	current passwordfile.Contents // as passed to the router
	last    reading
	repeats int    // how often last was read in a row
	trouble string // why the file's contents are not in use

	guessable []api.ProtectionGap
}

type reading struct {
	contents passwordfile.Contents
	err      string
}

func newPasswords(r keyring.Router, f passwordfile.File, initial passwordfile.Contents, acceptsWeak bool, log *slog.Logger) *passwords {
	info, err := os.Stat(f.Path)
	if initial.Ambiguous {
		log.Warn("the whole password file is one password", "path", f.Path, "reason", passwordfile.ErrAmbiguous)
	}
	if initial.Unmarked {
		log.Warn("each line of the password file is a password; to confirm that, add a first line", "path", f.Path, "line", passwordfile.Marker)
	}
	p := &passwords{Router: r, file: f, watched: err == nil && info.Mode().IsRegular(), acceptsWeak: acceptsWeak, current: initial, log: log}
	p.noteGuessable(p.Passwords())
	return p
}

// Passwords implements [keyring.Router]. It leaves out the passwords that exist only for Weave Net.
func (p *passwords) Passwords() [][]byte {
	if p.file.Path == "" {
		return p.Router.Passwords()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return passwordfile.Bytes(p.current.Listed)
}

// SetPasswords implements [keyring.Router].
func (p *passwords) SetPasswords(ring ...[]byte) error {
	var list []string
	for _, password := range ring {
		list = append(list, string(password))
	}
	text := passwordfile.Format(list)
	contents, err := passwordfile.Parse(text)
	if err != nil || len(text) > passwordfile.MaxSize {
		return errors.New("the passwords do not fit into the password file")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	path, err := p.writablePath()
	if err != nil {
		return err
	}
	if err := replace(path, text); err != nil {
		return err
	}
	return p.apply(contents)
}

// replace writes the password file atomically.
func replace(path, text string) error {
	// The usual temporary file is path+".new", where the operator may well keep the new password.
	if err := atomicfile.WriteVia(path, path+".weaver-tmp", []byte(text), 0o600); err != nil {
		return err
	}

	// The other hosts remove the old password once this host has reported the step as done.
	atomicfile.SyncDir(filepath.Dir(path))
	return nil
}

func (p *passwords) checkStorage() error {
	_, err := p.writablePath()
	return err
}

// writablePath returns the path at which the file can be replaced.
func (p *passwords) writablePath() (string, error) {
	switch {
	case !p.watched:
		return "", errors.New("it was not launched with a regular file as --password-file")
	case p.file.Secret:
		return "", errors.New("its password comes from a Kubernetes Secret; edit the Secret instead")
	}
	path, err := filepath.EvalSymlinks(p.file.Path)
	if err != nil {
		return "", err
	}
	if err := unix.Access(filepath.Dir(path), unix.W_OK); err != nil {
		return "", fmt.Errorf("write to %s: %w; move the password file, for example to /var/lib/weaver", filepath.Dir(path), err)
	}
	return path, nil
}

// apply passes new contents to the router. The caller must hold mu.
func (p *passwords) apply(c passwordfile.Contents) error {
	if slices.Equal(c.Listed, p.current.Listed) && slices.Equal(c.Former, p.current.Former) {
		return nil
	}
	if err := p.Router.SetPasswords(c.Keyring()...); err != nil {
		return err
	}
	p.current = c
	p.log.Info("passwords changed", "count", len(c.Listed))
	p.noteGuessable(passwordfile.Bytes(c.Listed))
	return nil
}

// noteGuessable logs the guessable passwords, and keeps the warnings for reports. The caller must hold mu.
func (p *passwords) noteGuessable(ring [][]byte) {
	p.guessable = Gaps(ring, p.acceptsWeak)
	for _, gap := range p.guessable {
		p.log.Warn("weak password", "reason", gap.Text)
	}
}

// checkPlaceholders returns an error if a file adds a placeholder, with which a broken template would open a
// running cluster. The caller must hold mu.
func (p *passwords) checkPlaceholders(c passwordfile.Contents) error {
	for _, listed := range c.Listed {
		isNew := !slices.Contains(p.current.Listed, listed)
		if isNew && !p.acceptsWeak && password.IsPlaceholder(listed) {
			return errors.New("a new password looks like a placeholder")
		}
	}
	return nil
}

// poll reads the file, and applies its contents once they are stable.
func (p *passwords) poll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	c, err := p.file.ReadAgain()
	if err == nil && c.Ambiguous && !slices.Equal(c.Listed, p.current.Listed) {
		err = passwordfile.ErrAmbiguous
	}
	if err == nil {
		err = p.checkPlaceholders(c)
	}

	now, needed := reading{contents: c}, readsTerminated
	if err != nil {
		now.err = err.Error()
	} else if !c.Terminated {
		needed = readsUnterminated
	}
	if !reflect.DeepEqual(now, p.last) {
		p.last, p.repeats = now, 0
	}
	if p.repeats = min(p.repeats+1, needed); p.repeats < needed {
		return
	}
	if err == nil {
		err = p.apply(c)
	}
	trouble := ""
	if err != nil {
		trouble = "the password file is ignored, and the previous passwords stay in use: " + err.Error()
	}
	if trouble != "" && trouble != p.trouble {
		p.log.Warn("password file ignored", "path", p.file.Path, "err", err)
	}
	p.trouble = trouble
}

// gaps returns the warnings about the passwords and their file.
func (p *passwords) gaps() []api.ProtectionGap {
	p.mu.Lock()
	defer p.mu.Unlock()

	gaps := slices.Clone(p.guessable)
	if p.trouble != "" {
		gaps = append(gaps, api.ProtectionGap{Text: p.trouble})
	}
	return gaps
}
