package labtest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overweave/overweave/internal/lab"
)

const (
	// serveVariable is the environment variable for the process that runs tests in a guest. It contains the directory with
	// requests.
	serveVariable = "OVERWEAVE_LAB_SERVE"

	bootFor   = 10 * time.Minute // emulated CPUs are slow, especially on a busy machine
	idleFor   = 3 * time.Second
	pollEvery = 5 * time.Millisecond
	awaitPoll = 100 * time.Millisecond // in the guest; under emulation, each poll costs several milliseconds

	// collectFor is how long a guest waits for the host to collect a result. Without a limit, a guest
	// could outlive a host process that was killed.
	collectFor = time.Minute

	maxPrinted = 4 << 10 // bytes of the guest's output in errors

	readyFile = "ready" // created when the guest accepts requests
)

var (
	errGone = errors.New("the guest has ended")
	errDead = errors.New("the guest does not boot")

	// errIdle means that an idle guest shut down in order before it saw a request.
	errIdle = errors.New("the guest has shut down")
)

// request is a test to run in a guest: the arguments, environment and working directory of this program.
type request struct {
	Args, Env []string
	Dir       string
}

// session is a running guest that runs tests. It is safe for concurrent use. Requests and results
// are files in a shared directory, because some guests buffer their output until they exit. A
// session starts no goroutines, so that tests can check for goroutine leaks.
type session struct {
	guest *lab.GuestProcess
	pipe  *os.File // the guest's output; EOF when the guest exits
	dir   string
	asked atomic.Int32

	// wait returns the exit code of the guest. If the guest has crashed, the error contains the end of
	// its console output. It may be called more than once.
	wait func() (int, error)

	files sync.RWMutex // held for reading by running tests, so that close does not remove their output

	mu      sync.Mutex // held while reading from pipe
	printed []byte     // last bytes of the output
}

func start(t *testing.T, guest lab.Guest) (*session, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "overweave-lab")
	if err != nil {
		return nil, err
	}
	in, out, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	top, _, _ := strings.Cut(t.Name(), "/")
	reach := "-test.run=" + pattern(top)
	s := &session{pipe: in, dir: dir}
	s.guest, err = guest.Start(lab.GuestCommand{
		Args:     []string{self, reach, "-test.timeout=0"},
		Env:      append(os.Environ(), serveVariable+"="+dir),
		Stdout:   out,
		BootArgs: []string{reach},
		Scratch:  dir,
	})
	_ = out.Close() // the guest has its own copy, and ours would prevent EOF
	if err != nil {
		return nil, errors.Join(err, in.Close(), os.RemoveAll(dir))
	}
	s.wait = sync.OnceValues(s.guest.Wait)

	deadline := time.Now().Add(bootFor)
	if end, ok := t.Deadline(); ok && end.Before(deadline) {
		deadline = time.Now().Add(time.Until(end) * 9 / 10) // so that the guest is stopped before this process times out
	}
	if err := s.until(readyFile, deadline); err != nil {
		return nil, fmt.Errorf("%v: %w", guest, errors.Join(err, s.close()))
	}
	return s, nil
}

// run runs a test in the guest. If the guest has exited, the error is errIdle or wraps errGone.
func (s *session) run(t *testing.T, r request) (output string, code int, err error) {
	s.files.RLock()
	defer s.files.RUnlock()

	// A guest removes the directory when it shuts down. The wait for the result then reports its exit.
	n := int(s.asked.Add(1)) - 1
	err = leave(s.dir, name(n, "request"), r)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", 0, err
	}

	deadline, _ := t.Deadline()
	errWait := s.until(name(n, "result"), deadline)
	printed, errOutput := os.ReadFile(filepath.Join(s.dir, name(n, "output")))
	if errors.Is(errWait, errGone) {
		begun := errOutput == nil
		return string(printed), 0, s.explainExit(errWait, begun)
	}
	if err := errors.Join(errWait, errOutput); err != nil {
		return string(printed), 0, err
	}

	if err := read(s.dir, name(n, "result"), &code); err != nil {
		return string(printed), 0, err
	}
	return string(printed), code, os.Remove(filepath.Join(s.dir, name(n, "result")))
}

// explainExit returns the error for a test whose guest has exited. gone is the error from until, and
// begun says whether the guest had started the test.
func (s *session) explainExit(gone error, begun bool) error {
	code, err := s.wait()
	if err != nil {
		return errors.Join(gone, err)
	}
	if code != 0 || begun {
		return errors.Join(gone, fmt.Errorf("its exit code was %d", code))
	}

	return errIdle
}

// until waits for a file to exist. A zero deadline means no timeout. The error wraps errGone if the
// guest exits first.
func (s *session) until(file string, deadline time.Time) error {
	for deadline.IsZero() || time.Now().Before(deadline) {
		if _, err := os.Stat(filepath.Join(s.dir, file)); err == nil {
			return nil
		}
		if err := s.listen(); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Errorf("%w: no response from the guest: %s", os.ErrDeadlineExceeded, s.printed)
}

// listen reads the guest's output for up to pollEvery. The error wraps errGone if the guest has
// exited.
func (s *session) listen() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.pipe.SetReadDeadline(time.Now().Add(pollEvery)); err != nil {
		return fmt.Errorf("%w: %s", errGone, s.printed)
	}
	buf := make([]byte, maxPrinted)
	n, err := s.pipe.Read(buf)
	s.printed = append(s.printed, buf[:n]...)
	s.printed = s.printed[max(0, len(s.printed)-maxPrinted):]
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("%w: %s", errGone, s.printed)
	}
	return nil
}

// close kills the guest and removes its files. It returns the error from waiting for the guest.
func (s *session) close() error {
	s.files.Lock()
	defer s.files.Unlock()

	s.guest.Kill()
	_, err := s.wait()
	_ = s.pipe.Close()
	_ = os.RemoveAll(s.dir)
	return err
}
