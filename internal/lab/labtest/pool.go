package labtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sync/semaphore"

	"github.com/overweave/overweave/internal/lab"
)

// maxTests is the number of tests that may run concurrently in a guest. A guest uses at most
// one of this machine's CPUs.
const maxTests = 4

// guests is the pool of guests that the tests of this process share. It is a package variable
// because tests have no other shared state.
var guests = pool{places: semaphore.NewWeighted(maxTests), running: map[string]*session{}, dead: map[string]error{}}

// pool keeps at most one running guest of each kind, and boots guests on demand.
type pool struct {
	places *semaphore.Weighted // held by running tests
	turn   turn
	lacks  sync.Map // maps a guest and a list of features to the reason why tests cannot run there

	mu      sync.Mutex // held while a guest boots
	running map[string]*session
	dead    map[string]error // guests that failed to boot, which are not retried
}

// enter waits until a test may run in a guest. If quiet is true, no other test of this process runs
// there concurrently. The caller must call leave after the test.
func (p *pool) enter(t testing.TB, guest lab.Guest, quiet bool) (leave func()) {
	places := int64(1)
	if quiet || guest.Emulated() { // the two daemons of one test already keep an emulated guest busy
		places = maxTests
	}

	if err := p.turn.begin(); err != nil { // before Acquire, so that the slot is kept between two tests
		t.Logf("other processes may run tests in a guest at the same time: %v", err)
	}
	_ = p.places.Acquire(context.Background(), places) // fails only if the context is canceled
	return func() {
		p.places.Release(places)
		p.turn.end()
	}
}

// turn holds a slot from [lab.LockGuests] while any test of this process is running in a guest or
// waiting to run there.
type turn struct {
	mu    sync.Mutex
	tests int
	lock  *os.File // held while tests run; nil if locking failed
}

func (u *turn) begin() (err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.tests++; u.tests == 1 {
		u.lock, err = lab.LockGuests()
	}
	return err
}

func (u *turn) end() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.tests--; u.tests == 0 && u.lock != nil {
		_ = u.lock.Close()
	}
}

// errEmulated means that a test needs two CPUs, which only an emulated guest has.
var errEmulated = errors.New("faster guests have one CPU")

// run runs a test in the first guest that boots and has the features, and returns the test's output
// and exit code. The error wraps [lab.ErrNoFeature] if no guest has all features. If a faster guest
// boots but lacks [lab.SMP], run returns errEmulated instead of falling back to an emulated guest.
func (p *pool) run(t *testing.T, needs []lab.Feature, quiet bool) (output string, code int, err error) {
	candidates, err := lab.Guests()
	if err != nil {
		return "", 0, err
	}

	var why []error
	lacksCPUs := false
	for _, guest := range candidates {
		if guest.Emulated() && lacksCPUs {
			break
		}

		guest = guest.For(needs)
		place := fmt.Sprint(guest, needs)
		known, _ := p.lacks.Load(place)
		err, _ := known.(error)
		if err == nil {
			output, code, err = p.runIn(t, guest, quiet)
			what := lacking(output)
			if err == nil && what == "" || err != nil && !errors.Is(err, errDead) {
				return output, code, err
			}
			if err == nil {
				err = fmt.Errorf("%v: %w: %s", guest, lab.ErrNoFeature, what)
			}
			p.lacks.Store(place, err)
		}

		why = append(why, err)
		if !guest.Emulated() && slices.Contains(needs, lab.SMP) && errors.Is(err, lab.ErrNoFeature) {
			lacksCPUs = true
		}
	}

	if lacksCPUs {
		return "", 0, errEmulated
	}
	return "", 0, errors.Join(why...)
}

// runIn runs a test in a guest, which it boots if necessary. The test never runs twice: if the guest
// dies, which may be a kernel panic that the product has caused, the error has the guest's last output.
func (p *pool) runIn(t *testing.T, guest lab.Guest, quiet bool) (output string, code int, err error) {
	defer p.enter(t, guest, quiet)()

	for {
		s, err := p.session(t, guest)
		if err != nil {
			return "", 0, err
		}

		output, code, err = s.run(t, request{Args: arguments(t), Env: os.Environ(), Dir: folder(t)})
		if errors.Is(err, errIdle) || errors.Is(err, errGone) {
			p.forget(guest, s)
		}
		if !errors.Is(err, errIdle) {
			return output, code, err
		}
	}
}

// session returns the session with a guest, which it boots if necessary. The error wraps errDead if the guest does not boot.
func (p *pool) session(t *testing.T, guest lab.Guest) (*session, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	name := guest.String()
	if err := p.dead[name]; err != nil {
		return nil, err
	}
	if s := p.running[name]; s != nil {
		return s, nil
	}
	s, err := start(t, guest)
	if err != nil {
		p.dead[name] = fmt.Errorf("%w: %w", errDead, err)
		t.Log(p.dead[name]) // the test may still pass in the next kind of guest
		return nil, p.dead[name]
	}
	p.running[name] = s
	return s, nil
}

// forget closes a guest that has exited, unless another test has already done so.
func (p *pool) forget(guest lab.Guest, s *session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running[guest.String()] == s {
		_ = s.close() // the guest has already exited
		delete(p.running, guest.String())
	}
}
