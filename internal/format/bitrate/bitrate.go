// Package bitrate checks and formats the rate of an uplink, in bits per second. Package input parses it.
package bitrate

import (
	"errors"
	"fmt"
	"strconv"
)

// The limits of a rate. Below Min, one full-size packet takes longer than TCP's retransmission timeout.
// Above Max, the single goroutine that sends paced frames would be the bottleneck.
const (
	Min = 32_000
	Max = 10_000_000_000
)

// ErrRange is the error for a rate below Min or above Max.
var ErrRange = errors.New("it must be between 32 kbit/s and 10 Gbit/s")

// Check returns an error unless a rate is within the limits, or zero for no limit.
func Check(rate int64) error {
	if rate != 0 && (rate < Min || rate > Max) {
		return fmt.Errorf("invalid rate of %d bit/s: %w", rate, ErrRange)
	}
	return nil
}

// Format returns a text such as "9.5 Mbit/s".
func Format(rate int64) string {
	unit, factor := "kbit/s", 1e3
	switch {
	case rate >= 1e9:
		unit, factor = "Gbit/s", 1e9
	case rate >= 1e6:
		unit, factor = "Mbit/s", 1e6
	}
	return strconv.FormatFloat(float64(rate)/factor, 'f', -1, 64) + " " + unit
}
