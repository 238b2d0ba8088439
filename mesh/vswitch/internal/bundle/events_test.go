package bundle

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

type silentLink struct{}

func (silentLink) Confirm()                   {}
func (silentLink) Control(byte, []byte)       {}
func (silentLink) Send([]overlay.Frame)       {}
func (silentLink) Status() overlay.LinkStatus { return overlay.LinkStatus{} }
func (silentLink) Close()                     {}

type udpLink struct{ silentLink }

func (udpLink) Probe()                   {}
func (udpLink) KeepBusy()                {}
func (udpLink) Survey(time.Time)         {}
func (udpLink) Quality() overlay.Quality { return overlay.Quality{} }

type kernelLink struct{ udpLink }

func (kernelLink) UnicastOnly() bool           { return false }
func (kernelLink) VerifiesEncryption() bool    { return false }
func (kernelLink) SetReceiveOnly()             {}
func (kernelLink) Wake()                       {}
func (kernelLink) Carries(_, _ peer.Name) bool { return true }

type tcpLink struct {
	silentLink
	active bool
}

func (l *tcpLink) SetActive(active bool) { l.active = active }

// The indexes of the links of startBundle.
const (
	kernel = iota
	sleeve
	overTCP
)

func startBundle(t *testing.T) (*Bundle, *tcpLink) {
	b := New(Config{Tables: table.NewSet(1, func() {}), Remote: 2, FastFailover: true, HasFallback: true, Report: func(overlay.Event) {}})
	tcp := &tcpLink{}
	for _, m := range []overlay.Link{kernelLink{}, udpLink{}, tcp} {
		b.Add("test", table.NewLink(m), nil)
	}
	require.NoError(t, b.Start())
	b.Confirm()
	t.Cleanup(b.Close)
	return b, tcp
}

func requireStates(t *testing.T, b *Bundle, best int, want ...paths.State) {
	t.Helper()
	synctest.Wait()
	var got []paths.State
	for _, p := range b.Entries().Paths {
		got = append(got, p.State)
	}
	require.Equal(t, want, got)
	require.Equal(t, best, b.Entries().Best)
}

func TestUntestedLinksYieldToTCPUntilOneWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, tcp := startBundle(t)
		time.Sleep(fallbackDelay)
		synctest.Wait()
		b.Handle(overTCP, overlay.Event{Kind: overlay.Established})
		requireStates(t, b, overTCP, paths.Down, paths.Down, paths.Up)
		require.True(t, tcp.active)

		b.Handle(sleeve, overlay.Event{Kind: overlay.Established})
		requireStates(t, b, sleeve, paths.Down, paths.Up, paths.Held)
		require.False(t, tcp.active)

		b.Handle(kernel, overlay.Event{Kind: overlay.Established})
		requireStates(t, b, kernel, paths.Up, paths.Up, paths.Held)
	})
}

func TestSlowTunnelIsStillBeingSetUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := startBundle(t)
		time.Sleep(fallbackDelay)
		synctest.Wait()
		for _, faster := range []int{overTCP, sleeve} {
			b.Handle(faster, overlay.Event{Kind: overlay.Established})
			require.True(t, b.Entries().SetsUpKernel)
		}
		b.Handle(kernel, overlay.Event{Kind: overlay.OnHold})
		require.False(t, b.Entries().SetsUpKernel)
	})
}

// The fate of the TCP link says nothing about the UDP path.
func TestOnlyUDPLinksEndVerification(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := startBundle(t)
		b.Handle(kernel, overlay.Event{Kind: overlay.Established})
		b.Verify()
		b.Handle(overTCP, overlay.Event{Kind: overlay.Failed})
		time.Sleep(relayGrace)
		requireStates(t, b, kernel, paths.Late, paths.Untested, paths.Failed)

		b.Handle(kernel, overlay.Event{Kind: overlay.Healthy})
		requireStates(t, b, kernel, paths.Up, paths.Untested, paths.Failed)
	})
}
