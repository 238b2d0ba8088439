package standby

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/presence"
)

const (
	ms = time.Millisecond

	never   time.Duration = -1 // a call gets no response, or a standby does not take over
	refused time.Duration = -2 // a call fails at once
)

var epoch = time.Unix(1e9, 0)

// A world is everything that a standby can observe.
type world struct {
	Evidence
	gateway   time.Duration   // how long the gateway takes to respond
	witnesses []time.Duration // likewise
}

// healthy is a cluster of three in which everything works.
func healthy() world {
	w := world{gateway: ms, witnesses: []time.Duration{ms}}
	w.Member = gossip.Member{Name: 1, UID: 1}
	w.Direct = true
	return w
}

// A call is a call of the standby, as the test has recorded it.
type call struct {
	Response
	sent, returns time.Duration
	delivered     bool
}

// A driver runs a Machine in a world. All times count from the start of the standby.
type driver struct {
	world
	machine *Machine
	now     time.Duration

	calls      []call // of the current or the last round
	calling    bool
	probes     int
	takeovers  []time.Duration
	onTakeover func() // may be nil
}

func newDriver(w world) *driver { return &driver{world: w, machine: New(epoch, epoch)} }

// change modifies the world.
func (d *driver) change(edits ...func(*world)) {
	before := d.Presence.State
	for _, edit := range edits {
		edit(&d.world)
	}
	if d.Presence.State != before {
		d.machine.PresenceChanged()
	}
}

// runUntil performs the actions that are due before end.
func (d *driver) runUntil(end time.Duration) {
	for d.now < end {
		d.deliver()

		now := epoch.Add(d.now)
		switch action, wakeAt := d.machine.Next(now); action {
		case Probe:
			d.probes++
			d.machine.Probed(d.Gateway, d.Direct, now)
		case BeginRound:
			d.calls = nil
			d.calling = true
			d.machine.RoundBegan(d.Gateway, len(d.witnesses), now)
			for _, delay := range d.witnesses {
				d.send(true, delay)
			}
		case CallGateway:
			d.send(false, d.gateway)
		case EndRound:
			d.calling = false
			d.machine.RoundEnded(d.Evidence, now)
		case TakeOver:
			d.takeovers = append(d.takeovers, d.now)
			if d.onTakeover != nil {
				d.onTakeover()
			}
		case Wait:
			d.now = min(end, wakeAt.Sub(epoch))
			for _, c := range d.calls {
				if d.calling && !c.delivered {
					d.now = min(d.now, c.returns)
				}
			}
		}
	}
}

func (d *driver) send(witness bool, delay time.Duration) {
	c := call{Response: Response{Witness: witness, OK: delay >= 0}, sent: d.now, returns: d.now + max(delay, 0)}
	if delay == never {
		c.returns += time.Hour // the Machine must not depend on the timeout of a call
	}
	d.calls = append(d.calls, c)
}

func (d *driver) deliver() {
	for i, c := range d.calls {
		if d.calling && !c.delivered && c.returns <= d.now {
			d.calls[i].delivered = true
			d.machine.Responded(c.Response)
		}
	}
}

// Changes of the world.

func pathFails(w *world)   { w.Direct = false }
func pathReturns(w *world) { w.Direct = true }
func silent(w *world)      { w.gateway = never }
func leaves(w *world)      { w.Member = gossip.Member{} }
func restarts(w *world)    { w.Member = gossip.Member{Name: 1, UID: 2} }
func ends(w *world)        { w.Ended = true }
func returning(w *world)   { w.Returning = true }
func stopping(w *world)    { w.Stopping = true }
func suspect(w *world)     { w.Presence.State = presence.Suspect }
func present(w *world)     { w.Presence.State = presence.Present }
func detached(w *world)    { w.Presence.State = presence.Detached }
func forwarding(w *world)  { w.Presence.State = presence.Forwarding }
func echoes(w *world)      { w.Presence.Echoes = true }
func recovers(w *world)    { *w = healthy() }

// dies is a loss of power: nothing answers, and no connection closes.
func dies(w *world) {
	pathFails(w)
	silent(w)
	w.Presence = presence.Presence{State: presence.Suspect}
}

func responds(delay time.Duration) func(*world) { return func(w *world) { w.gateway = delay } }

func witnesses(delays ...time.Duration) func(*world) {
	return func(w *world) { w.witnesses = delays }
}

type step struct {
	at    time.Duration
	edits []func(*world)
}

func at(t time.Duration, edits ...func(*world)) step { return step{t, edits} }

// While nothing fails, there is a probe every 25 ms. A round that fails and its pause take 175 ms, so a takeover
// comes up to 175 ms after the end of a wait. Most faults begin at 10 s, when the last probe was at 9.975 s.
func TestRules(t *testing.T) {
	for _, tt := range []struct {
		name  string
		steps []step
		want  time.Duration // the first takeover
	}{
		{"a healthy gateway stays", nil, never},
		{"a dead gateway has 150 ms", []step{at(10000*ms, dies)}, 10150 * ms},
		{"a change of presence waits for no probe", []step{at(10001*ms, dies)}, 10151 * ms},
		{"a change of presence does not shorten a round", []step{at(10000*ms, pathFails, silent), at(10010*ms, suspect)}, 10150 * ms},
		{"the next probe finds a failed path", []step{at(10001*ms, pathFails, silent)}, 10175 * ms},
		{"a relayed gateway is called when it is suspect", []step{at(8000*ms, pathFails), at(9000*ms, silent), at(10000*ms, suspect)}, 10150 * ms},
		{"a working path does not save a suspect gateway", []step{at(10000*ms, suspect, silent)}, 10150 * ms},

		{"a response saves the gateway", []step{at(10000*ms, dies, responds(149*ms))}, never},
		{"a late response does not", []step{at(10000*ms, dies, responds(151*ms))}, 10150 * ms},
		{"the third call counts", []step{at(10000*ms, dies), at(10100*ms, responds(ms))}, never},
		{"there is no fourth call", []step{at(10000*ms, dies), at(10101*ms, responds(ms))}, 10150 * ms},
		{"refused calls do not shorten a round", []step{at(10000*ms, dies, responds(refused))}, 10150 * ms},

		{"one witness is enough", []step{at(10000*ms, dies, witnesses(refused, never, ms))}, 10150 * ms},
		{"a distant witness extends the round", []step{at(10000*ms, dies, witnesses(refused, 999*ms))}, 10999 * ms},
		{"the gateway can use that time", []step{at(10000*ms, dies, responds(500*ms), witnesses(600*ms))}, never},
		{"a witness has a second", []step{at(10000*ms, dies, witnesses(1001*ms))}, never},
		{"a pair needs no witness", []step{at(10000*ms, dies, witnesses())}, 10150 * ms},
		{"a standby that loses its members is no pair", []step{at(10000*ms, dies, witnesses(never)), at(10500*ms, witnesses())}, never},
		{"a direct path makes it a pair again", []step{at(8000*ms, dies, witnesses(never)), at(9000*ms, recovers), at(10000*ms, dies, witnesses())}, 10150 * ms},
		{"a pair that never had a direct path needs a witness", []step{at(0, pathFails, witnesses()), at(10000*ms, dies)}, never},
		{"so does a pair that was detached", []step{at(9000*ms, detached, silent, witnesses()), at(10000*ms, dies)}, never},

		{"a standby waits 5 s after its start", []step{at(0, dies)}, 5050 * ms},
		{"unless it has seen the direct path", []step{at(1000*ms, dies)}, 1150 * ms},
		{"a standby waits 5 s after it was cut off", []step{at(10000*ms, dies, witnesses(refused)), at(10100*ms, witnesses(ms))}, 15225 * ms},
		{"even if the gateway has left its mesh", []step{at(10000*ms, dies, leaves, witnesses(refused)), at(10100*ms, witnesses(ms))}, 15225 * ms},

		{"a daemon that has ended has 2 s", []step{at(10000*ms, dies, ends)}, 12075 * ms},
		{"so has a daemon that has left", []step{at(10000*ms, dies, leaves)}, 12075 * ms},
		{"leaving alone starts a round", []step{at(10000*ms, leaves, silent)}, 12075 * ms},
		{"a restart within a round counts", []step{at(10000*ms, dies), at(10120*ms, restarts)}, 12075 * ms},
		{"a relay does not end the grace", []step{at(10000*ms, dies, ends), at(10500*ms, recovers, pathFails), at(11000*ms, dies)}, 12025 * ms},
		{"a direct path ends the grace", []step{at(10000*ms, dies, ends), at(10500*ms, recovers), at(11000*ms, dies)}, 11150 * ms},
		{"a relay is a sign of the daemon", []step{at(5000*ms, pathFails), at(10000*ms, dies, leaves)}, 12075 * ms},
		{"a daemon that ended long ago has no grace", []step{at(5000*ms, dies, ends, forwarding), at(10000*ms, dies)}, 10225 * ms},

		{"a path that a probe sees restarts the grace", []step{at(10000*ms, dies, ends), at(11040*ms, pathReturns), at(11060*ms, pathFails)}, 13125 * ms},
		{"so does a path at the end of a round", []step{at(10000*ms, dies, ends), at(11020*ms, pathReturns), at(11030*ms, pathFails)}, 13125 * ms},
		{"also if the gateway has responded", []step{at(10000*ms, dies, ends, responds(ms)), at(11020*ms, pathReturns), at(11030*ms, dies)}, 13125 * ms},
		{"a gateway can return during a round", []step{at(10000*ms, suspect, silent), at(10120*ms, present)}, never},

		{"a detached gateway stays", []step{at(10000*ms, dies, detached)}, never},
		{"a forwarding gateway stays", []step{at(10000*ms, dies, forwarding)}, never},
		{"echoes outweigh an outdated relay", []step{at(10000*ms, dies, present, echoes)}, never},
		{"echoes at the beginning of a round count", []step{at(10000*ms, dies, forwarding), at(10010*ms, suspect)}, 10325 * ms},
		{"echoes at the end of a round count", []step{at(10000*ms, dies), at(10140*ms, forwarding)}, never},
		{"a returning gateway stays", []step{at(10000*ms, dies, returning)}, never},
		{"a stopping standby takes nothing over", []step{at(10000*ms, dies, stopping)}, never},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d := newDriver(healthy())
			for _, s := range tt.steps {
				d.runUntil(s.at)
				d.change(s.edits...)
			}
			d.runUntil(time.Minute)

			require.Equal(t, tt.want, append(d.takeovers, never)[0])
		})
	}
}

func TestHealthyGatewayIsOnlyProbed(t *testing.T) {
	d := newDriver(healthy())
	d.runUntil(time.Second + ms)

	require.Equal(t, 40, d.probes)
	require.Empty(t, d.calls)
}

// A claim has no effect while the peers use another standby, which may fail later.
func TestTakeoverIsRepeated(t *testing.T) {
	d := newDriver(healthy())
	d.runUntil(time.Second)
	d.change(dies)
	d.runUntil(1400 * ms)

	require.Equal(t, []time.Duration{1150 * ms, 1325 * ms}, d.takeovers)
}

// A standby that was frozen in a round still makes its remaining calls, and waits for the responses.
func TestStalledStandbyFinishesItsRound(t *testing.T) {
	d := newDriver(healthy())
	d.runUntil(time.Second)
	d.change(dies, witnesses())
	d.runUntil(1010 * ms)

	d.now += time.Minute
	d.change(responds(90 * ms))
	d.runUntil(2 * time.Minute)

	require.Empty(t, d.takeovers)
}

// responded reports whether a witness, or else the gateway, has responded in the last round.
func (d *driver) responded(witness bool) bool {
	return slices.ContainsFunc(d.calls, func(c call) bool { return c.Witness == witness && c.OK && c.returns <= d.now })
}
