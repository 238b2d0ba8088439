package fastdp

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// fakeProtector is a Protector that protects nothing. It can fail.
type fakeProtector struct {
	mu       sync.Mutex
	fail     error       // of what is asked of it
	bypassed atomic.Bool // Verify fails
	tunnels  []Tunnel
	open     int
	report   func(error) // of the last protection
}

func (p *fakeProtector) Guard(uint16) error { return nil }

func (p *fakeProtector) Allow(t Tunnel) (Protection, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tunnels = append(p.tunnels, t)
	if p.fail != nil {
		return nil, p.fail
	}
	p.open++
	return &fakeProtection{p: p}, nil
}

func (p *fakeProtector) Protect(t Tunnel, send func([]byte) error, report func(error)) (Protection, error) {
	made, err := p.Allow(t)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	p.report = report
	p.mu.Unlock()
	report(nil)
	return made, nil
}

type fakeProtection struct {
	p    *fakeProtector
	once sync.Once
}

func (f *fakeProtection) Control([]byte)           {}
func (f *fakeProtection) Status() ProtectionStatus { return ProtectionStatus{} }

func (f *fakeProtection) Verify() error {
	if f.p.bypassed.Load() {
		return errors.New("bypassed")
	}
	return nil
}

func (f *fakeProtection) Close() {
	f.once.Do(func() {
		f.p.mu.Lock()
		defer f.p.mu.Unlock()
		f.p.open--
	})
}

func (p *fakeProtector) set(fail error) (report func(error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fail = fail
	return p.report
}

// TestProtectionFails checks that a link whose tunnel cannot be protected is on hold, shows the reason and the time of the
// next attempt, and recovers.
func TestProtectionFails(t *testing.T) {
	for _, offer := range []string{Name, nameV2} {
		p := &fakeProtector{fail: errors.New("no policy")}
		protected(t, p, offer, func(t *testing.T, r *bench, b *vswitch.Bundle, heard func()) {
			first := func() overlay.LinkStatus { return b.Statuses()[0] }
			require.Equal(t, "no policy", first().Reason)
			require.Equal(t, time.Second, time.Until(first().Next).Round(100*time.Millisecond))
			require.Equal(t, "sleeve", b.Status().Overlay)
			time.Sleep(1500 * time.Millisecond)
			require.Equal(t, 1500*time.Millisecond, time.Until(first().Next).Round(100*time.Millisecond), "two seconds after the second time")
			p.set(nil)
			time.Sleep(2 * time.Second)
			heard()
			require.Equal(t, offer, b.Status().Overlay)
			require.Zero(t, first().Next)

			report := p.set(nil)
			report(errors.New("a key was refused"))
			synctest.Wait()
			require.Equal(t, "sleeve", b.Status().Overlay)
			require.Equal(t, "a key was refused", first().Reason)
			time.Sleep(4500 * time.Millisecond)
			heard()
			require.Equal(t, offer, b.Status().Overlay)
			p.mu.Lock()
			require.Len(t, p.tunnels, 4)
			require.False(t, p.tunnels[0].Again)
			require.True(t, p.tunnels[3].Again)
			require.Equal(t, 1, p.open)
			p.mu.Unlock()

			p.set(nil)(fmt.Errorf("lost: %w", ErrNewConnection))
			synctest.Wait()
			require.Contains(t, first().Reason, "requires a new connection")
			time.Sleep(5 * time.Minute)
			require.Equal(t, "sleeve", b.Status().Overlay)
			p.mu.Lock()
			require.Len(t, p.tunnels, 4)
			require.Zero(t, p.open)
			p.mu.Unlock()
		})
	}
}

// A link whose probes pass without ESP is neither used nor called encrypted.
func TestProbesBypassProtection(t *testing.T) {
	p := new(fakeProtector)
	p.bypassed.Store(true)
	protected(t, p, nameV2, func(t *testing.T, _ *bench, b *vswitch.Bundle, heard func()) {
		for range 2 {
			heard()
			require.Equal(t, "sleeve", b.Status().Overlay)
			require.Equal(t, "bypassed", b.Statuses()[0].Reason)
			require.False(t, b.Statuses()[0].Encrypted)

			p.bypassed.Store(false)
			time.Sleep(maxProtectWait)
			require.Equal(t, nameV2, b.Status().Overlay)
			require.True(t, b.Status().Encrypted)
			p.bypassed.Store(true)
		}
	})
}

// A link is reported as held down only between the first answer after a failure and its return to use.
func TestHeldDownStatus(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.SetRoutes()
		b := r.Connect(testbed.NameB, testbed.AddrB, nameV2+" sleeve")
		status := func() overlay.LinkStatus { return b.Statuses()[0] }
		time.Sleep(5 * time.Second)
		require.Contains(t, status().Reason, "no answer")
		require.False(t, status().HeldDown)

		stop, done := make(chan struct{}), make(chan struct{})
		go r.answerProbes(stop, done)
		defer func() { close(stop); <-done }()
		require.Eventually(t, func() bool { return status().HeldDown }, 5*time.Second, 50*time.Millisecond)
		require.Eventually(t, func() bool { return b.Status().Overlay == nameV2 }, 5*time.Second, 50*time.Millisecond)
		require.False(t, status().HeldDown)
	})
}

// protected runs a test with a link of one overlay to B that has a key. heard lets the link receive heartbeats or answers.
func protected(t *testing.T, p *fakeProtector, offer string, test func(t *testing.T, r *bench, b *vswitch.Bundle, heard func())) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Protector = p })
		r.Routes = testbed.Routes()
		r.Forwarder.SetRoutes(r.Routes)
		b, err := r.Switch.Prepare(overlay.Params{
			Self: testbed.Self, Remote: testbed.NameB, Local: testbed.AddrPort(testbed.SelfAddr), RemoteAddr: testbed.AddrPort(testbed.AddrB), Outbound: true,
			ConnUID: uint64(testbed.NameB), Key: new([32]byte), Features: map[string]string{vswitch.FeatureKey: offer + " sleeve"},
		}, func(byte, []byte) error { return nil }, func(overlay.Event) {})
		require.NoError(t, err)
		b.Confirm()
		defer b.Close()
		r.Settle()
		stop, done := make(chan struct{}), make(chan struct{})
		go r.answerProbes(stop, done)
		defer func() { close(stop); <-done }()
		test(t, r, b, func() {
			if offer == Name {
				r.arriveFrame(uint64(testbed.NameB), link.AppendHeartbeat(nil, uint64(testbed.NameB), 1390))
			} else {
				time.Sleep(3 * time.Second) // probes are answered
			}
			r.Settle()
		})
	})
}

// TestAckIsRepeated checks that a heartbeat is acknowledged after all if the first acknowledgement could not be sent.
func TestAckIsRepeated(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Routes = testbed.Routes()
		r.Forwarder.SetRoutes(r.Routes)
		tries := 0
		b, err := r.Switch.Prepare(overlay.Params{
			Self: testbed.Self, Remote: testbed.NameB, Local: testbed.AddrPort(testbed.SelfAddr), RemoteAddr: testbed.AddrPort(testbed.AddrB), Outbound: true,
			ConnUID: uint64(testbed.NameB), Features: map[string]string{vswitch.FeatureKey: "fastdp sleeve"},
		}, func(_ byte, payload []byte) error {
			if payload[1] == 0 && payload[0] == 0 {
				if tries++; tries == 1 {
					return errors.New("full")
				}
			}
			return nil
		}, func(overlay.Event) {})
		require.NoError(t, err)
		b.Confirm()
		defer b.Close()
		r.Settle()
		for _, want := range []int{1, 2, 2} {
			r.arriveFrame(uint64(testbed.NameB), link.AppendHeartbeat(nil, uint64(testbed.NameB), 1390))
			r.Settle()
			require.Equal(t, want, tries)
		}
	})
}
