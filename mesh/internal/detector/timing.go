package detector

import (
	"math"
	"time"
)

const (
	// watchers is how many neighbours receive a peer's heartbeats. With the default timeout, each
	// watcher costs 85 bytes per second on the wire.
	watchers = 2
	// congestionFactor converts the delay of a full queue into an extension of a ping's deadline. Such a queue
	// also drops segments, and each retransmission takes two round trips or more. A false accusation would
	// send further messages through the same queue.
	congestionFactor = 6
	// responseFactor is the same for the delay of the connection's last response, which includes retransmissions.
	responseFactor = 2
	// refutationFactor converts the delay of a response into an extension of the wait for a refutation. The
	// refutation starts a round trip after the suspicion, and can miss a batch at each hop.
	refutationFactor = 3
	// shunTime is how long a neighbour that has suspected the local peer is avoided as a watcher. If
	// the connection to it is broken, the connection has timed out by then.
	shunTime = time.Minute
)

// A failure timeout is divided into 40% for a missing heartbeat, 15% for a ping and 35% for a
// refutation. The last 10% is left for spreading the suspicion through the mesh. Up to half of it
// may go to the round-trip time, which a recent stall can have inflated.

func heartbeatInterval(timeout time.Duration) time.Duration { return timeout * 30 / 100 }
func heartbeatTimeout(timeout time.Duration) time.Duration  { return timeout * 40 / 100 }
func pingTimeout(timeout, rtt time.Duration) time.Duration {
	return timeout*15/100 + min(2*rtt, timeout/20)
}
func refutationTimeout(timeout time.Duration) time.Duration { return timeout * 35 / 100 }

// BusyInterval returns how long a neighbour may be silent after a message was sent to it. A stream needs
// up to two of these intervals, a ping and a retransmission to move, which has to fit into the timeout.
func BusyInterval(timeout time.Duration) time.Duration { return timeout * 20 / 100 }

// pollInterval returns the pause between checks while a verdict is pending. The checks also sample
// the local lag.
func pollInterval(timeout time.Duration) time.Duration { return timeout / 20 }

// accusePause returns the pause before a neighbour that has refuted a suspicion is accused again.
// renewed tells whether the current accusation has itself followed a refutation.
func accusePause(timeout time.Duration, renewed bool) time.Duration {
	if renewed {
		return 4 * timeout
	}
	return refutationTimeout(timeout)
}

// followUpDelay returns the pause between a verdict and the messages that follow it. All peers reach the
// verdict at about the same time, and the messages should not delay the slowest of them. A peer that learns
// of the failure only from these messages still reports it within twice the timeout.
func followUpDelay(timeout time.Duration) time.Duration { return timeout * 20 / 100 }

const (
	// lagFactor converts the delay of one timer into an extension of a deadline. A response passes
	// through several goroutines on each peer, and each goroutine may be delayed as much as the timer.
	lagFactor = 8
	// maxLag keeps a long suspension of the process from disabling detection for minutes.
	maxLag = 4 * time.Second
	// lagHalfLife is how quickly the extension decays once timers are punctual again.
	lagHalfLife = 4 * time.Second
	// lagHold is how long the highest lag counts in full before it decays. An overload must outlast its
	// symptoms here: a starved process may not get to measure its lag for seconds, and a peer whose neighbours
	// are late receives no updates. Without the hold, false alarms resume as soon as their own load has passed.
	lagHold = 10 * time.Second
	// falseAlarmLag is added to the lag for every suspicion in the mesh that turns out to be false. Each
	// suspicion causes work for all peers, so without this feedback an overloaded mesh would produce ever
	// more of them.
	falseAlarmLag = 10 * time.Millisecond
	// freeAlarms is how many recent false alarms are put down to broken links rather than overload.
	freeAlarms = 10
	// updateLag is the lag that each topology update beyond freeUpdates stands for in a large mesh. All
	// peers process all updates, so a burst predicts that neighbours will be late, before any suspicion
	// has added to their load.
	updateLag   = time.Millisecond
	freeUpdates = 100
	// burstHold is how long a burst counts after the updates have slowed down, as they do under overload.
	burstHold = 30 * time.Second
	// During a burst, a delay of minSaturation or more counts saturationFactor times, for saturationHold. The
	// neighbours have the same work, and on a saturated CPU, the longest waits are over 100 times the usual
	// lateness of a timer. With maxSaturation, a frozen peer is still reported within a minute.
	minSaturation    = 20 * time.Millisecond
	saturationFactor = 16
	saturationHold   = 4 * time.Second
	maxSaturation    = 1500 * time.Millisecond
)

// lag tracks how late the local process runs, and how often the mesh raises false alarms. A late
// process may not have read the responses that are waiting for it, so silence is weaker evidence.
type lag struct {
	timers, alarms, updates decaying
	highest                 decaying // of all three; it starts to decay after lagHold

	burstUntil time.Time // when the last burst of updates stops counting
	burstDelay decaying  // the longest delay during the burst
	saturation decaying  // see saturate
}

func (l *lag) observe(now time.Time, late time.Duration) {
	l.timers.raise(now, late)
	l.hold(now, late)
	l.hold(now, l.saturate(now, late))
}

// saturate takes a delay during a burst of updates as a sign that the burst saturates a CPU or a line. It
// returns the lag that follows from the delay, which is zero outside a burst.
func (l *lag) saturate(now time.Time, late time.Duration) time.Duration {
	if late < minSaturation || now.After(l.burstUntil) {
		return 0
	}

	// A single delay may be a pause of the process, so the delay counts only as far as an earlier one confirms it.
	confirmed := min(late, l.burstDelay.value(now))
	l.burstDelay.raise(now, late)

	late = min(saturationFactor*confirmed, maxSaturation)
	if late >= l.saturation.value(now) {
		l.saturation = decaying{peak: late, at: now.Add(saturationHold)}
	}
	return late
}

func (l *lag) falseAlarm(now time.Time) {
	l.alarms.raise(now, l.alarms.value(now)+falseAlarmLag)
	l.hold(now, l.alarms.value(now)-freeAlarms*falseAlarmLag)
}

func (l *lag) update(now time.Time) {
	l.updates.raise(now, l.updates.value(now)+updateLag)
	if excess := l.updates.value(now) - freeUpdates*updateLag; excess > 0 {
		l.hold(now, excess)
		l.burstUntil = now.Add(burstHold)
	}
}

func (l *lag) hold(now time.Time, late time.Duration) {
	if late > l.expected(now) {
		l.highest = decaying{peak: min(late, maxLag), at: now.Add(lagHold)}
	}
}

// expected returns how late a neighbour may be, which is at least the local lag.
func (l *lag) expected(now time.Time) time.Duration { return l.highest.value(now) }

func (l *lag) current(now time.Time) time.Duration {
	return max(l.timers.value(now), l.saturation.value(now), l.alarms.value(now)-freeAlarms*falseAlarmLag)
}

// decaying is a duration that halves every lagHalfLife from a given time on.
type decaying struct {
	peak time.Duration
	at   time.Time
}

// raise increases the duration, to at most maxLag.
func (d *decaying) raise(now time.Time, to time.Duration) {
	to = min(to, maxLag)
	if to > d.value(now) {
		d.peak, d.at = to, now
	}
}

func (d *decaying) value(now time.Time) time.Duration {
	return time.Duration(float64(d.peak) * math.Exp2(-max(0, now.Sub(d.at)).Seconds()/lagHalfLife.Seconds()))
}
