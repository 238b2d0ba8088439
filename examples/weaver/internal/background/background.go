// Package background runs a daemon in the background, as a systemd unit if systemd is running and
// under a supervisor process otherwise. Both restart the daemon after a crash.
package background

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/textfile"
)

// Service is a daemon that runs in the background. Its state is on disk, so different processes can
// call its methods.
type Service struct {
	Name string // name of the systemd unit
	Dir  string // directory for the service's files
}

// Job describes the process that a service runs.
type Job struct {
	Args    []string // arguments for this executable
	Env     []string // in addition to the usual environment; it may contain passwords
	Restart bool     // restart the process whenever it exits, except after Stop and after the exit status 78
}

// State is the state of a service.
type State struct {
	Exists   bool // it was started, and not removed
	Running  bool // it was not stopped; it may be waiting for a restart
	PID      int  // process ID of the daemon, or 0
	Restarts int  // since Start
	Restart  bool // as in Job
}

// Variable returns a variable of the job's environment.
func (j Job) Variable(name string) (value string, ok bool) {
	for _, v := range slices.Backward(j.Env) { // the last one counts
		value, ok = strings.CutPrefix(v, name+"=")
		if ok {
			return value, true
		}
	}
	return "", false
}

// runner is how a service runs.
type runner interface {
	start(ctx context.Context) error
	stop(ctx context.Context) error
	restart(ctx context.Context) error
	state(ctx context.Context) State
	log(ctx context.Context, out io.Writer, follow bool) error
	remove(ctx context.Context) error
}

func (s Service) runner() runner {
	if u := (unit{s}); systemdunit.Available() == nil && !u.isForeign() {
		return u
	}
	return supervised{s}
}

var errRunning = errors.New("the service is already running")

const (
	jobFile = "background.json"
	pollFor = 50 * time.Millisecond
	// ShutdownTime is how long a daemon may take to exit before it is killed.
	ShutdownTime = 10 * time.Second
)

func (s Service) path(name string) string { return filepath.Join(s.Dir, name) }

// Start starts a job, which may not be ready yet when Start returns. It fails if the service is
// already running. Use [Service.State] to find out whether the job has exited.
func (s Service) Start(ctx context.Context, job Job) error {
	if s.State(ctx).Running {
		return errRunning
	}
	if err := writeJob(s, job); err != nil {
		return err
	}
	return s.runner().start(ctx)
}

func writeJob(s Service, job Job) error {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return err
	}
	return s.writeJSON(jobFile, job)
}

// writeJSON replaces one of the service's files atomically, so that readers see a complete file.
func (s Service) writeJSON(name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return atomicfile.Write(s.path(name), text, 0o600)
}

// Stop stops the daemon and waits for it to exit. It does nothing if the service is not running.
func (s Service) Stop(ctx context.Context) error { return s.runner().stop(ctx) }

// Restart stops the daemon and starts it again with the same job.
func (s Service) Restart(ctx context.Context) error {
	if !s.State(ctx).Exists {
		return errors.New("the service has not been started")
	}
	return s.runner().restart(ctx)
}

// State returns the state of the service.
func (s Service) State(ctx context.Context) State {
	job, err := s.Job()
	if err != nil {
		return State{}
	}
	st := s.runner().state(ctx)
	st.Exists, st.Restart = true, job.Restart
	return st
}

// Log writes the daemon's log to out. If follow is true, it continues until ctx is canceled.
func (s Service) Log(ctx context.Context, out io.Writer, follow bool) error {
	return s.runner().log(ctx, out, follow)
}

// Remove removes the files of a stopped service.
func (s Service) Remove(ctx context.Context) error {
	return errors.Join(s.runner().remove(ctx), ignoreMissing(os.Remove(s.path(jobFile))))
}

// maxFile limits the size of the files that describe a service.
const maxFile = 1 << 20

// Job returns the service's job, even if the service is stopped.
func (s Service) Job() (job Job, err error) {
	text, err := textfile.ReadRegular(s.path(jobFile), maxFile)
	if err == nil {
		err = json.Unmarshal(text, &job)
	}
	if err != nil {
		err = fmt.Errorf("read the service's job: %w", err)
	}
	return job, err
}

func ignoreMissing(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}
