package labtest

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/lab"
)

// enterGuest acts as the init process or as the test server, and never returns, if this process was
// started for that purpose in a guest. Otherwise it does nothing.
func enterGuest() {
	lab.Boot()
	dir := os.Getenv(serveVariable)
	if dir == "" {
		return
	}
	err := serve(dir)
	_ = os.RemoveAll(dir)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// serve runs the tests that the host requests, and returns once it has been idle for idleFor. By
// then the process on the host has either exited, or can boot another guest if it needs to.
func serve(dir string) error {
	if err := leave(dir, readyFile, nil); err != nil {
		return err
	}
	var tests errgroup.Group
	var running atomic.Int32
	for n := 0; ; n++ {
		var r request
		busy := running.Load() > 0
		err := await(dir, name(n, "request"), &r)
		for errors.Is(err, os.ErrNotExist) && busy { // the idle time counts from the end of the last test
			busy = running.Load() > 0
			err = await(dir, name(n, "request"), &r)
		}
		if errors.Is(err, os.ErrNotExist) {
			return tests.Wait()
		}
		if err != nil {
			return err
		}
		running.Add(1)
		tests.Go(func() error {
			defer running.Add(-1)
			code, err := perform(r, filepath.Join(dir, name(n, "output")))
			if err != nil {
				return err
			}
			return deliver(dir, name(n, "result"), code)
		})
	}
}

// perform runs a test with its output written to a file, and returns the exit code.
func perform(r request, output string) (code int, err error) {
	if err := lab.RelaxTimers(); err != nil { // a guest executable has its own init process, which does not do this
		return 0, err
	}
	out, err := os.Create(output)
	if err != nil {
		return 0, err
	}
	cmd := exec.Command("/proc/self/exe", r.Args...)
	cmd.Env = append(r.Env, lab.GuestMark, "TMPDIR="+os.TempDir()) // the guest may have a different directory for temporary files
	cmd.Dir, cmd.Stdout, cmd.Stderr = r.Dir, out, out
	if err := cmd.Run(); cmd.ProcessState == nil {
		return 0, errors.Join(err, out.Close())
	}
	return cmd.ProcessState.ExitCode(), errors.Join(out.Sync(), out.Close())
}

// deliver writes the exit code of a test, and waits until the host has removed the file. The guest
// must not shut down earlier, because it removes all files when it does.
func deliver(dir, file string, code int) error {
	if err := leave(dir, file, code); err != nil {
		return err
	}

	for range collectFor / awaitPoll {
		err := read(dir, file, &code)
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		time.Sleep(awaitPoll)
	}

	return fmt.Errorf("deliver %s: not collected within %v", file, collectFor)
}

// await waits for a request. The error wraps [os.ErrNotExist] if no request arrives within idleFor.
func await(dir, file string, r *request) (err error) {
	poll := time.NewTicker(awaitPoll)
	defer poll.Stop()
	for range idleFor / awaitPoll {
		if err = read(dir, file, r); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		<-poll.C
	}
	return err
}

// name returns the name of a file for the n-th test.
func name(n int, what string) string { return fmt.Sprintf("%d.%s", n, what) }

// leave atomically writes a JSON file for the other side, which is either the host or the guest.
func leave(dir, file string, content any) error {
	data, err := json.Marshal(content)
	if err != nil {
		return err
	}
	return atomicfile.WriteUnsynced(filepath.Join(dir, file), data, 0o600)
}

// read reads a file written by leave on the other side.
func read(dir, file string, content any) error {
	data, err := os.ReadFile(filepath.Join(dir, file))
	if err != nil {
		return err
	}
	return json.Unmarshal(data, content)
}
