package background

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	lockFile  = "supervisor.lock" // locked while the supervisor runs; contains its process ID
	stateFile = "supervisor.json"
	logFile   = "weave.log"
	maxLog    = 16 << 20    // bytes; what a longer log contains is moved to another file
	logPeriod = time.Minute // between two looks at its length

	firstPause = 100 * time.Millisecond // before a restart; it doubles with each one
	lastPause  = 5 * time.Second
	steady     = 10 * time.Second // after this time, the next restart is as fast as the first

	lockTries = 10 // a process that asks for the state holds the lock for a moment
)

// Command is the subcommand for which this executable must call [Supervise]. The next argument is
// the service's directory.
const Command = "supervise"

// supervised runs a service under a supervisor process.
type supervised struct{ Service }

func (s supervised) start(ctx context.Context) error {
	if s.supervisor() != 0 {
		return errRunning
	}
	_ = os.Remove(s.path(stateFile)) // of the previous run
	// The supervisor outlives ctx.
	cmd, err := s.spawn(context.Background(), Job{Args: []string{Command, s.Dir}}, &syscall.SysProcAttr{Setsid: true})
	if err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		if _, err := os.Stat(s.path(stateFile)); err == nil {
			return nil
		}
		select {
		case err := <-ended:
			if err == nil {
				return nil // so has the daemon, and its log says why
			}
			return fmt.Errorf("the supervisor exited: %w", err)
		case <-ctx.Done():
			return errors.Join(ctx.Err(), cmd.Process.Kill())
		case <-time.After(pollFor):
		}
	}
}

func (s supervised) openLog() (*os.File, error) {
	return os.OpenFile(s.path(logFile), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
}

// limitLog moves the contents of a long log to another file. The daemon continues to write to the same one.
func (s supervised) limitLog() error {
	text, err := os.Open(s.path(logFile))
	if err != nil {
		return err
	}
	defer text.Close()
	if info, err := text.Stat(); err != nil || info.Size() <= maxLog {
		return err
	}
	err = atomicfile.Replace(s.path(logFile+".1"), func(path string) error {
		old, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		_, err = io.Copy(old, text)
		return errors.Join(err, old.Close())
	})
	if err != nil {
		return err
	}
	return os.Truncate(s.path(logFile), 0)
}

// supervisor returns the process ID of the supervisor, 0 if none runs.
func (s supervised) supervisor() (pid int) {
	f, err := os.Open(s.path(lockFile))
	if err != nil {
		return 0
	}
	defer f.Close()
	if unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) == nil {
		return 0
	}
	_, _ = fmt.Fscan(f, &pid)
	return pid
}

func (s supervised) state(context.Context) (st State) {
	if s.supervisor() == 0 {
		return st
	}
	text, err := textfile.ReadRegular(s.path(stateFile), maxFile)
	if err != nil || json.Unmarshal(text, &st) != nil {
		return State{Running: true}
	}
	return st
}

func (s supervised) stop(ctx context.Context) error {
	pid := s.supervisor()
	if pid == 0 {
		return nil
	}
	if err := unix.Kill(pid, unix.SIGTERM); err != nil {
		return err
	}
	for s.supervisor() == pid {
		if err := backoff.Sleep(ctx, pollFor); err != nil {
			return err
		}
	}
	return nil
}

func (s supervised) restart(ctx context.Context) error {
	if err := s.stop(ctx); err != nil {
		return err
	}
	return s.start(ctx)
}

func (s supervised) remove(context.Context) (err error) {
	for _, name := range []string{stateFile, lockFile, logFile, logFile + ".1"} {
		err = errors.Join(err, ignoreMissing(os.Remove(s.path(name))))
	}
	return err
}

func (s supervised) log(ctx context.Context, out io.Writer, follow bool) error {
	f, err := os.Open(s.path(logFile))
	if err != nil {
		return err
	}
	defer f.Close()
	for written := int64(0); ; {
		n, err := io.Copy(out, f)
		if err != nil || !follow {
			return err
		}
		written += n
		if info, err := f.Stat(); err == nil && info.Size() < written { // limitLog has emptied it
			written, _ = f.Seek(0, io.SeekStart)
			continue
		}
		if backoff.Sleep(ctx, pollFor) != nil {
			return nil
		}
	}
}

// Supervise runs the job of the service in dir, and restarts the job when it exits, unless the job has
// refused its settings. It stops the job when ctx is canceled. If the supervisor is killed, the kernel stops the job.
func Supervise(ctx context.Context, dir string) error {
	s := supervised{Service{Dir: dir}}
	job, err := s.Job()
	if err != nil {
		return err
	}
	lock, err := os.OpenFile(s.path(lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	for try := 1; err != nil && try < lockTries; try++ {
		time.Sleep(pollFor)
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	}
	if err != nil {
		return fmt.Errorf("another supervisor is running in %s: %w", dir, err)
	}
	if err := os.WriteFile(lock.Name(), fmt.Appendln(nil, os.Getpid()), 0o600); err != nil {
		return err
	}
	go func() {
		for ctx.Err() == nil {
			if err := s.limitLog(); err != nil {
				fmt.Fprintln(os.Stderr, "weaver: the log grows without limit:", err)
			}
			_ = backoff.Sleep(ctx, logPeriod)
		}
	}()
	runtime.LockOSThread() // Pdeathsig refers to the thread that has started the process
	defer runtime.UnlockOSThread()
	retry := backoff.Delay{Min: firstPause, Max: lastPause}
	for restarts := 0; ; restarts++ {
		begun := time.Now()
		err := s.runOnce(ctx, job, restarts)
		if ctx.Err() != nil || !job.Restart {
			return nil
		}
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == systemdunit.ExitRefused {
			return nil // the last line of the log says why
		}

		if time.Since(begun) > steady {
			retry.Reset()
		}
		pause := retry.Next()
		fmt.Fprintf(os.Stderr, "weaver: the daemon has ended (%v), restart in %v\n", err, pause)
		if backoff.Sleep(ctx, pause) != nil {
			return nil
		}
	}
}

// runOnce runs the job until it ends or ctx does.
func (s supervised) runOnce(ctx context.Context, job Job, restarts int) error {
	cmd, err := s.spawn(ctx, job, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM})
	if err == nil {
		err = s.writeJSON(stateFile, State{Running: true, PID: cmd.Process.Pid, Restarts: restarts})
		err = errors.Join(cmd.Wait(), err)
	}
	return errors.Join(err, s.writeJSON(stateFile, State{Running: true, Restarts: restarts}))
}

// spawn starts a job whose output goes to the log.
func (s supervised) spawn(ctx context.Context, job Job, attr *syscall.SysProcAttr) (*exec.Cmd, error) {
	cmd, err := job.command(ctx)
	if err != nil {
		return nil, err
	}
	log, err := s.openLog()
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, attr
	return cmd, cmd.Start()
}

// command returns the command for a job. It gets SIGTERM when ctx ends, and is killed if it does not end then.
func (j Job) command(ctx context.Context) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self, j.Args...)
	cmd.Args[0], cmd.Dir = "weaver", "/"
	cmd.Env = append(os.Environ(), j.Env...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = ShutdownTime
	return cmd, nil
}

// Environment returns the environment variables that a job inherits from this process: the
// variables for Weave Net and Docker, including ORIG_DOCKER_HOST, which "weave env" sets.
func Environment() (list []string) {
	for _, v := range os.Environ() {
		if strings.HasPrefix(v, "WEAVE") || strings.HasPrefix(v, "DOCKER_") || strings.HasPrefix(v, "ORIG_DOCKER_") || strings.HasPrefix(v, "CHECKPOINT_") {
			list = append(list, v)
		}
	}
	return list
}
