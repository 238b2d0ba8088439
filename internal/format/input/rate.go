package input

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/overweave/overweave/internal/format/bitrate"
)

// ratePrefixes lists the prefixes of units in lower case. A prefix comes before its own prefixes.
var ratePrefixes = []struct {
	text   string
	factor float64
}{
	{"kilo", 1e3}, {"mega", 1e6}, {"giga", 1e9},
	{"ki", 1 << 10}, {"mi", 1 << 20}, {"gi", 1 << 30},
	{"k", 1e3}, {"m", 1e6}, {"g", 1e9},
}

// Rate parses the rate of an uplink, such as "9.5mbit", "9.5 Mbit/s", "9.5Mbps" or "1.2MB/s", and returns it in
// bits per second. It refuses a unit that could mean either bits or bytes, and a rate that fails
// [bitrate.Check]. "0" means no limit.
func Rate(s string) (int64, error) {
	text := Trim(s)
	if text == "0" {
		return 0, nil
	}

	rest := strings.TrimLeft(text, "0123456789.,")
	number := text[:len(text)-len(rest)]
	unit := strings.Join(strings.FieldsFunc(rest, blank), "")

	value, err := rateNumber(number)
	if err != nil {
		return 0, fmt.Errorf("invalid rate %q: %w", s, err)
	}
	factor, err := rateUnit(number, unit)
	if err != nil {
		return 0, fmt.Errorf("invalid rate %q: %w", s, err)
	}

	rate := math.Round(value * factor)
	if rate < bitrate.Min || rate > bitrate.Max {
		return 0, fmt.Errorf("invalid rate %q: %w", s, bitrate.ErrRange)
	}
	return int64(rate), nil
}

// rateNumber parses a number with a decimal point or a decimal comma.
func rateNumber(number string) (float64, error) {
	whole, fraction, hasComma := strings.Cut(number, ",")
	decimal := number
	if hasComma {
		decimal = whole + "." + fraction
	}

	value, err := strconv.ParseFloat(decimal, 64)
	if err != nil {
		return 0, errors.New("want a positive number without thousands separators and a unit, such as 9.5mbit")
	}
	if hasComma && len(fraction) == 3 {
		return 0, fmt.Errorf("the comma could separate thousands or decimals; write %s or %s", whole+fraction, decimal)
	}
	return value, nil
}

// rateUnit returns the bits per second of a unit. The number is for the error's examples.
func rateUnit(number, unit string) (float64, error) {
	if unit == "" {
		return 0, errors.New("the unit is missing; add bit, kbit, mbit or gbit")
	}

	prefix, factor := "", 1.0
	for _, p := range ratePrefixes {
		if len(unit) >= len(p.text) && strings.EqualFold(unit[:len(p.text)], p.text) {
			prefix, factor = unit[:len(p.text)], p.factor
			break
		}
	}
	base := unit[len(prefix):]
	name, perSecond := cutPerSecond(strings.ToLower(base))

	// A lone "b" or "B" can be trusted only if the unit has letters of both cases. Otherwise its
	// writer may not have cared about case.
	mixedCase := unit != strings.ToLower(unit) && unit != strings.ToUpper(unit)
	letter := name == "b" && perSecond && mixedCase

	remedy := fmt.Sprintf("write %[1]s%[2]sbit for bits or %[1]s%[2]sbyte/s for bytes", number, strings.ToLower(prefix))
	switch {
	case name == "bit", name == "bits", letter && base[0] == 'b':
		return factor, nil
	case name == "byte", name == "bytes", letter && base[0] == 'B':
		return 8 * factor, nil
	case strings.EqualFold(base, "bps"):
		return 0, fmt.Errorf("%q means bytes to tc, and bits to most people; %s", unit, remedy)
	case name == "b", name == "" && prefix != "":
		return 0, fmt.Errorf("%q could mean bits or bytes per second; %s", unit, remedy)
	}
	return 0, fmt.Errorf("unknown unit %q (valid: kbit, mbit, gbit, Mbit/s, Mbps, MB/s and the like)", unit)
}

// cutPerSecond removes a suffix such as "/s" from a unit in lower case.
func cutPerSecond(unit string) (name string, found bool) {
	for _, suffix := range []string{"/s", "/sec", "/second", "persecond", "ps"} {
		if name, found := strings.CutSuffix(unit, suffix); found {
			return name, true
		}
	}
	return unit, false
}
