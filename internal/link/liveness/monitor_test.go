package liveness

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// path drives a Monitor over a simulated path.
type path struct {
	Monitor
	now  time.Time
	rand *rand.Rand

	rtt, jitter time.Duration
	loss        float64 // in each direction
	busy        bool    // frames are sent all the time
	inbound     bool    // frames are received all the time
	alone       bool    // there is no alternative

	inFlight                     []answer // in order of arrival
	probes, failures, recoveries int
}

type answer struct{ sent, arrives time.Time }

func newPath(rtt time.Duration) *path {
	p := &path{now: time.Unix(1, 0), rand: rand.New(rand.NewPCG(1, 2)), rtt: rtt}
	p.Timers = Fast(1250 * time.Millisecond)
	p.Start(p.now)
	p.Answered(p.now, rtt, true) // overlays start a Monitor on the first answer
	return p
}

// step advances to the next timer or answer.
func (p *path) step() {
	if p.busy {
		p.Sending(p.now)
	}
	if len(p.inFlight) > 0 && !p.inFlight[0].arrives.After(later(p.now, p.Next())) {
		a := p.inFlight[0]
		p.inFlight, p.now = p.inFlight[1:], later(p.now, a.arrives)
		if p.Answered(p.now, p.now.Sub(a.sent), !p.alone) {
			p.recoveries++
		}
		return
	}
	p.now = later(p.now, p.Next())
	if p.inbound {
		p.Receiving()
	}
	probe, failed := p.Tick(p.now)
	if failed {
		p.failures++
	}
	if !probe {
		return
	}
	p.probes++
	probeLost, answerLost := p.rand.Float64() < p.loss, p.rand.Float64() < p.loss
	if !probeLost && !answerLost {
		rtt := p.rtt + time.Duration(p.rand.Float64()*float64(p.jitter))
		p.inFlight = append(p.inFlight, answer{p.now, p.now.Add(rtt)})
		slices.SortFunc(p.inFlight, func(a, b answer) int { return a.arrives.Compare(b.arrives) })
	}
}

func (p *path) run(d time.Duration) {
	for end := p.now.Add(d); p.now.Before(end); {
		p.step()
	}
}

// until sets the loss and returns how long the path takes to reach a state, an hour at most.
func (p *path) until(loss float64, up bool) time.Duration {
	start := p.now
	for p.loss = loss; p.Up() != up && p.now.Sub(start) < time.Hour; {
		p.step()
	}
	return p.now.Sub(start)
}

func TestDetectionTime(t *testing.T) {
	for name, c := range map[string]struct {
		rtt           time.Duration
		busy, inbound bool
		least, most   time.Duration
	}{
		"busy":             {time.Millisecond, true, false, 450 * time.Millisecond, 600 * time.Millisecond},
		"idle":             {time.Millisecond, false, false, 450 * time.Millisecond, 1700 * time.Millisecond},
		"long round trip":  {300 * time.Millisecond, true, false, time.Second, 2 * time.Second},
		"frames come back": {time.Millisecond, true, true, 1500 * time.Millisecond, 2 * time.Second},
	} {
		p := newPath(c.rtt)
		p.busy, p.inbound = c.busy, c.inbound
		p.run(10 * time.Second)
		took := p.until(1, false)
		require.GreaterOrEqual(t, took, c.least, name)
		require.LessOrEqual(t, took, c.most, name)
		require.LessOrEqual(t, p.until(0, true), 500*time.Millisecond+c.rtt, name)
		require.Equal(t, [2]int{1, 1}, [2]int{p.failures, p.recoveries}, name)
	}
}

func TestProbesFollowDemand(t *testing.T) {
	p := newPath(time.Millisecond)
	p.run(time.Minute)
	require.InDelta(t, 48, p.probes, 2)
	p.busy, p.probes = true, 0
	p.run(time.Minute)
	require.InDelta(t, 400, p.probes, 2)
}

func TestNoFalseAlarmInADay(t *testing.T) {
	for _, c := range []struct {
		rtt, jitter time.Duration
		loss        float64
	}{
		{time.Millisecond, 0, 0.05},
		{200 * time.Millisecond, 200 * time.Millisecond, 0},
		{200 * time.Millisecond, 200 * time.Millisecond, 0.05},
	} {
		p := newPath(c.rtt)
		p.busy, p.jitter, p.loss = true, c.jitter, c.loss
		p.run(24 * time.Hour)
		require.Zero(t, p.failures, "%+v", c)
	}
}

// The process stops just before its verdict. The answers may be in its socket, so it asks again.
func TestLateProcessGivesNoVerdict(t *testing.T) {
	p := newPath(time.Millisecond)
	for p.loss = 1; p.Unanswered() < p.Burst; {
		p.step()
	}
	p.now = p.now.Add(time.Second)
	p.step()
	require.True(t, p.Up())
	require.InDelta(t, time.Second, p.until(1, false), float64(100*time.Millisecond), "it waits as long as it was late")

	p.until(0, true)
	p.busy = true
	p.run(10 * time.Second)
	require.LessOrEqual(t, p.until(1, false), 610*time.Millisecond, "the lateness is forgotten")
}

// stall stops the remote process, or the local one, which then handles everything that has waited.
func (p *path) stall(d time.Duration, local bool) {
	end := p.now.Add(d)
	for p.now.Before(end) && (!local || len(p.inFlight) == 0) {
		p.step()
		for i := range p.inFlight {
			p.inFlight[i].arrives = later(p.inFlight[i].arrives, end.Add(time.Millisecond))
		}
	}
	p.now = later(p.now, end)
}

func TestStallDoesNotDelayDetection(t *testing.T) {
	for name, stall := range map[string]func(p *path){
		"remote": func(p *path) { p.stall(2*time.Second, false) },
		"local":  func(p *path) { p.stall(2*time.Second, true) },
		"three times": func(p *path) {
			p.stall(time.Second, false)
			p.step()
			p.stall(time.Second, false)
			p.stall(time.Second, true)
		},
		"first answer": func(p *path) { p.srtt = 0; p.stall(2*time.Second, false) },
	} {
		p := newPath(time.Millisecond)
		p.busy = true
		p.run(10 * time.Second)
		stall(p)
		p.alone = true
		p.run(300 * time.Millisecond)
		require.True(t, p.Up(), name)
		require.Less(t, p.until(1, false), time.Second, name)
	}
}

// A path whose round trip jumps is not mistaken for a stalled process for long.
func TestTimeoutFollowsASlowerPath(t *testing.T) {
	for _, rtt := range []time.Duration{300 * time.Millisecond, time.Second, 2500 * time.Millisecond} {
		p := newPath(time.Millisecond)
		p.busy, p.alone = true, true
		p.run(10 * time.Second)
		p.rtt = rtt
		p.run(20 * time.Second)
		p.failures = 0
		p.run(time.Hour)
		require.True(t, p.Up(), rtt)
		require.Zero(t, p.failures, rtt)
	}
}

func TestHoldDown(t *testing.T) {
	p := newPath(time.Millisecond)
	flap := func() time.Duration {
		p.until(1, false)
		return p.until(0, true).Truncate(time.Second)
	}
	for _, want := range []time.Duration{0, 1, 2, 4, 8, 16, 30, 30} {
		require.InDelta(t, want*time.Second, flap(), float64(time.Second))
	}
	p.until(1, false)
	p.loss = 0
	p.run(20 * time.Second)
	require.True(t, p.HeldDown())
	p.loss = 1
	p.run(2 * time.Second)
	require.Greater(t, p.until(0, true), 30*time.Second, "a failure restarts the hold-down")

	p.alone = true
	require.Zero(t, flap(), "the only path is never held down")
	p.alone = false
	p.run(flapWindow)
	require.Zero(t, flap(), "a stable minute clears the record")
}

func TestVerify(t *testing.T) {
	p := newPath(time.Millisecond)
	p.run(5 * time.Second)
	p.step()
	p.Verify(p.now)
	p.run(time.Millisecond)
	require.Equal(t, 1, p.recoveries)
	p.run(5 * time.Second)
	require.Equal(t, 1, p.recoveries)
}

func TestLossy(t *testing.T) {
	p := newPath(time.Millisecond)
	p.busy, p.loss = true, 0.005
	for range 600 {
		p.run(time.Second)
		require.False(t, p.Lossy())
	}
	p.loss = 1
	p.run(10 * time.Second)
	p.loss = 0
	p.run(time.Second)
	require.False(t, p.Lossy(), "an outage is not loss")
	p.loss = 0.3
	p.run(4 * time.Second)
	require.True(t, p.Lossy())

	p.busy, p.loss = false, 0
	p.SetRest(p.now, maxAttentiveRest)
	for start := p.now; p.Lossy(); p.step() {
		require.Less(t, p.now.Sub(start), 18*time.Second, "a lossy path does not rest")
	}
}

func TestLossIsRecognizedQuickly(t *testing.T) {
	var took []time.Duration
	for seed := range uint64(200) {
		p := newPath(time.Millisecond)
		p.rand, p.busy, p.loss = rand.New(rand.NewPCG(seed, 0)), true, 0.3
		start := p.now
		for !p.Lossy() {
			p.step()
		}
		took = append(took, p.now.Sub(start))
	}
	slices.Sort(took)
	require.Less(t, took[len(took)/2], 750*time.Millisecond, "median")
	require.Less(t, took[len(took)*95/100], 1500*time.Millisecond, "95th percentile")
}

// Each verdict makes all peers recompute their trees, so slight or brief loss must rarely cause a verdict.
func TestLossIsRarelyOverrated(t *testing.T) {
	for _, c := range []struct {
		loss    float64
		lasting time.Duration
	}{{0.01, time.Minute}, {0.3, 400 * time.Millisecond}} {
		verdicts := 0
		for seed := range uint64(200) {
			p := newPath(time.Millisecond)
			p.rand, p.busy, p.loss = rand.New(rand.NewPCG(seed, 0)), true, c.loss
			for end := p.now.Add(c.lasting); !p.Lossy() && p.now.Before(end.Add(time.Second)); p.step() {
				if p.Next().After(end) {
					p.loss = 0
				}
			}
			if p.Lossy() {
				verdicts++
			}
		}
		require.LessOrEqual(t, verdicts, 2, "of 200 runs with %+v", c)
	}
}
