package paths

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/overweave/overweave/mesh/vswitch"
)

// The values of vswitch.PathStatus.Reason that affect the descriptions.
const (
	reasonPreferred  = "preferred"
	reasonPending    = "pending"
	reasonUnanswered = "unanswered"
	reasonCostlier   = "costlier"
)

// Cost is the measured quality of a path. The zero value means that the path has not been measured.
type Cost struct {
	RTT  time.Duration
	Loss float64 // from 0 to 1
}

func costOf(p vswitch.Path) Cost { return Cost{p.RTT, p.Loss} }

// Measured reports whether the figures are known.
func (c Cost) Measured() bool { return c.RTT > 0 }

// Milliseconds returns the round trip with two significant digits, and at most two decimals. Further
// digits are only jitter.
func (c Cost) Milliseconds() float64 {
	step := 10 * time.Microsecond
	for c.RTT >= 100*step && step < time.Second {
		step *= 10
	}
	return float64(c.RTT.Round(step)) / float64(time.Millisecond)
}

// Percent returns the loss in whole percent.
func (c Cost) Percent() float64 { return math.Round(100 * c.Loss) }

// RTTText returns the round trip with its unit, or "" if it is not known.
func (c Cost) RTTText() string {
	if !c.Measured() {
		return ""
	}
	return strconv.FormatFloat(c.Milliseconds(), 'f', -1, 64) + " ms"
}

// LossText returns the loss with its unit, or "" if it is not known.
func (c Cost) LossText() string {
	if !c.Measured() {
		return ""
	}
	return fmt.Sprintf("%.0f %%", c.Percent())
}

// String returns both figures, such as "31 ms, 19 % loss".
func (c Cost) String() string {
	if !c.Measured() {
		return "not measured"
	}
	return c.RTTText() + ", " + c.LossText() + " loss"
}

// Cost returns the cost of the path that frames take.
func (p Path) Cost() Cost {
	switch p.Kind {
	case Direct, TCP:
		// Weave Net's sleeve and the TCP fallback measure only the round trip of their last heartbeat.
		return Cost{cmp.Or(p.Choice.Best.RTT, p.Link.RTT), p.Choice.Best.Loss}
	case Relayed:
		return costOf(p.Choice.Best)
	}
	return Cost{}
}

// DirectCost returns the cost of the direct path if that path works, even if frames take a relay.
func (p Path) DirectCost() Cost {
	switch {
	case p.Kind == Direct:
		return p.Cost()
	case p.Costlier() && p.Choice.Alternate.Via == 0:
		return costOf(p.Choice.Alternate)
	}
	return Cost{}
}

// Costlier reports whether frames take a relay although the direct path works.
func (p Path) Costlier() bool { return p.Choice.Reason == reasonCostlier && p.Choice.Best.Via != 0 }

// comparison explains a path for which Costlier is true.
func (p Path) comparison() string {
	p.Kind = Relayed
	return fmt.Sprintf("the direct path (%s) works, but the relay (%s) is better", p.DirectCost(), p.Cost())
}

// Why says why the path was chosen, or returns "" if the report does not tell.
func (p Path) Why() string {
	if p.Kind != Direct {
		return p.Reason
	}

	switch p.Choice.Reason {
	case reasonPreferred:
		return "first choice"
	case reasonPending:
		return "a preferred path has not answered yet"
	case reasonUnanswered:
		return "a preferred path has failed"
	}
	return ""
}
