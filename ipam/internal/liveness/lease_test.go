package liveness

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

const tickInterval = 5 * time.Second

// A holder is peer 1 of five voters, whose lease lasts for half an hour.
type holder struct {
	*Tracker

	view     View
	reliable bool
	now      time.Time
}

func newHolder() *holder {
	h := &holder{Tracker: New(time.Hour), view: viewOf(5, 2, 3, 4), reliable: true, now: start}
	h.view.Voters = []peer.Name{1, 2, 3, 4, 5}
	h.LearnDelays(1, 0, map[peer.Name]time.Duration{2: time.Hour, 3: time.Hour, 4: time.Hour, 5: time.Hour})
	h.Start(start)
	return h
}

// run observes the cluster for some time, and reports whether the last contact had to be stored.
func (h *holder) run(d time.Duration) (stored bool) {
	for end := h.now.Add(d); h.now.Before(end); {
		h.now = h.now.Add(tickInterval)
		stored = h.Observe(h.view, h.reliable, h.now).Store || stored
	}
	return stored
}

func (h *holder) check() FenceResult {
	result, _ := h.CheckFence(h.view, h.now)
	return result
}

func TestLeaseIsRenewedAfterSettleTime(t *testing.T) {
	h := newHolder()
	require.False(t, h.run(h.Settle()-tickInterval))
	require.Equal(t, start, h.Contact(), "a brief contact may not have revealed a reclaim")

	require.True(t, h.run(3*tickInterval))
	require.Equal(t, h.now, h.Contact())
}

func TestWhatPreventsRenewal(t *testing.T) {
	for name, prevent := range map[string]func(*holder){
		"ring in doubt": func(h *holder) { h.reliable = false },
		"open ballot":   func(h *holder) { h.view.Unsettled = true },
		"fenced":        func(h *holder) { h.Fence(h.now) },
		"cut off":       func(h *holder) { h.SetCutOff() },
	} {
		h := newHolder()
		h.run(2 * h.Settle())
		before := h.Contact()

		prevent(h)
		h.run(tickInterval)
		require.Equal(t, before, h.Contact(), name)
	}
}

func TestWhatKeepsFence(t *testing.T) {
	for name, spoil := range map[string]func(*holder){
		"nothing":               nil,
		"promise to reclaim us": func(h *holder) { h.Confirm(2, true, h.now) },
		"other roster or ring":  func(h *holder) { h.ForgetConfirmations() },
		"peer has left":         func(h *holder) { h.view.Members = members{3, 4} },
		"old confirmations":     func(h *holder) { h.run(h.Settle() / 2) },
		"open ballot":           func(h *holder) { h.view.Unsettled = true },
	} {
		h := newHolder()
		h.Fence(h.now)
		h.run(2 * tickInterval)
		h.Confirm(2, false, h.now)
		h.Confirm(3, false, h.now)

		want := FenceConfirmed
		if spoil != nil {
			spoil(h)
			want = FenceHolds
		}
		require.Equal(t, want, h.check(), name)
	}
}

func TestWhatPreventsEarlyRenewal(t *testing.T) {
	for name, prevent := range map[string]func(*holder){
		"nothing":   nil,
		"cut off":   func(h *holder) { h.SetCutOff() },
		"no roster": func(h *holder) { h.view.Voters = nil },
	} {
		h := newHolder()
		h.InheritContact(start.Add(-time.Hour / 3))
		h.run(tickInterval)

		want := LeaseRenewed
		if prevent != nil {
			prevent(h)
			want = FenceHolds
		}
		h.check()
		for _, p := range h.view.Members.Names() {
			h.Confirm(p, false, h.now)
		}
		require.Equal(t, want, h.check(), name)
	}
}

func TestLeaseIsHalfOfShortestDelay(t *testing.T) {
	h := newHolder()
	h.LearnDelays(1, 5, map[peer.Name]time.Duration{5: time.Hour / 2})

	require.False(t, h.WasAway(h.view, start.Add(time.Hour/4-time.Second)))
	require.True(t, h.WasAway(h.view, start.Add(time.Hour/4)))
	require.True(t, h.WasAway(h.view, start.Add(-time.Second)), "the clock was set back")
}

func TestMessageRestartsAbsence(t *testing.T) {
	h := newHolder()
	h.run(time.Minute)

	h.MarkSeen(5)
	h.run(tickInterval)
	since, _ := h.AbsentSince(5)
	require.Equal(t, h.now, since)
}

// The recipient of a range must not use it under a lease that is longer than ours.
func TestRangesOfPeerThatLostItsStore(t *testing.T) {
	h := newHolder()
	h.AssumeAway(h.view, h.now)
	require.True(t, h.MayTransfer(h.view))

	h.view.Members = members{2}
	h.run(tickInterval)
	require.False(t, h.MayTransfer(h.view))
	require.Zero(t, h.ContactToAnnounce())

	require.True(t, h.Granted().Announce)
	require.Equal(t, start.Add(-time.Hour/2), h.ContactToAnnounce())
}
