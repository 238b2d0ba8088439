package backoff

import "time"

// epoch is the origin of all ticks. It differs between processes, so they do not poll in step.
var epoch = time.Now()

// UntilTick returns the time until the next multiple of interval on a clock that the whole process
// shares. The result is positive and at most interval.
//
// Waking an idle process costs more CPU time than most polls do. Loops that pause for UntilTick
// instead of a whole interval share their wake-ups.
func UntilTick(interval time.Duration) time.Duration {
	// The clock of a synctest bubble is earlier than the epoch, so its pauses are whole intervals.
	return untilTick(max(time.Since(epoch), 0), interval)
}

func untilTick(elapsed, interval time.Duration) time.Duration { return interval - elapsed%interval }
