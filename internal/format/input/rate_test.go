package input

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/bitrate"
)

var validRates = map[int64][]string{
	0: {"0", " '0' "},
	9_500_000: {
		"9.5mbit", "9.5 Mbit/s", "9.5Mbps", "9.5MBIT", "9.5 Mb/s", "9.5MBit/s", "9,5 Mbit/s", "9.5 mbits/sec", "9.5 megabits per second",
		"9500kbit", "9500000bit", "0.0095gbit", "\ufeff\"9.5\u00a0Mbit / s\"\n",
	},
	500_000:     {"500kbit", "500 Kbps", ".5mbit", "62.5 kB/s"},
	9_600_000:   {"1.2MB/s", "1.2 MBps", "1.2mbyte/s", "1.2 MBytes/sec"},
	1_544_000:   {"1.544mbit"},
	8 << 20:     {"1MiB/s", "8mibit"},
	1e9:         {"1gbit", "1 Gbps"},
	bitrate.Min: {"32kbit"},
	bitrate.Max: {"10gbit"},
}

var invalidRates = map[string][]string{
	"the unit is missing; add bit, kbit, mbit or gbit":                                   {"10"},
	"could mean bits or bytes per second; write 10mbit for bits or 10mbyte/s for bytes":  {"10M", "10m", "10mb", "10MB", "10Mb", "10mb/s", "10MB/S"},
	"means bytes to tc, and bits to most people; write 10mbit for bits or 10mbyte/s for": {"10mbps", "10 MBPS"},
	"write 500kbit for bits": {"500kbps"},
	"the comma could separate thousands or decimals; write 1500 or 1.500": {"1,500mbit"},
	"want a positive number":                     {"", "mbit", "-1mbit", "fast", "1.2.3mbit", "1,000,000bit", "1,000.5kbit", "NaN", "."},
	"unknown unit":                               {"10 mph", "1e6bit", "10 000kbit", "10mbit/h", "10%"},
	"it must be between 32 kbit/s and 10 Gbit/s": {"31999bit", "0mbit", "10.1gbit", "99999999999999999999999gbit"},
}

func TestRate(t *testing.T) {
	for want, texts := range validRates {
		for _, text := range texts {
			got, err := Rate(text)
			require.NoError(t, err)
			require.Equal(t, want, got, text)
		}
	}
	for want, texts := range invalidRates {
		for _, text := range texts {
			_, err := Rate(text)
			require.ErrorContains(t, err, want, text)
			require.ErrorContains(t, err, strconv.Quote(text))
		}
	}
}

// TestRateSpellings checks that every spelling of a rate means the same, and that an ambiguous unit
// is refused with two spellings that work.
func TestRateSpellings(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(list ...string) string { return list[random.IntN(len(list))] }
	remedy := regexp.MustCompile(`write (\S+) for bits or (\S+) for bytes`)
	parse := func(text string) int64 {
		rate, err := Rate(text)
		require.NoError(t, err)
		return rate
	}

	for range 2000 {
		rate := bitrate.Min + random.Int64N(bitrate.Max/8-bitrate.Min)>>random.IntN(20)
		require.Equal(t, rate, parse(bitrate.Format(rate)))

		power := random.IntN(3)
		factor := []float64{1e3, 1e6, 1e9}[power]
		number := strconv.FormatFloat(float64(rate)/factor, 'f', -1, 64) + pick("", " ", "\t")
		prefix := "KMG"[power : power+1]
		anyCase := []func(string) string{strings.ToLower, strings.ToUpper, strings.Clone}[random.IntN(3)]

		require.Equal(t, rate, parse(number+anyCase(prefix+pick("bit", "bits")+pick("", "/s", "/sec"))))
		require.Equal(t, rate, parse(number+prefix+pick("bps", "b/s")))
		require.Equal(t, 8*rate, parse(number+prefix+pick("Bps", "B/s", "byte/s")))

		_, err := Rate(number + strings.ToLower(prefix) + pick("", "b", "bps", "b/s"))
		spellings := remedy.FindStringSubmatch(fmt.Sprint(err))
		require.Len(t, spellings, 3, err)
		require.Equal(t, rate, parse(spellings[1]))
		require.Equal(t, 8*rate, parse(spellings[2]))
	}
}

func FuzzRate(f *testing.F) {
	for _, texts := range validRates {
		f.Add(texts[0])
	}
	for _, texts := range invalidRates {
		f.Add(texts[0])
	}
	f.Fuzz(func(t *testing.T, text string) {
		rate, err := Rate(text)
		if err != nil || rate == 0 {
			require.Zero(t, rate)
			return
		}

		require.NoError(t, bitrate.Check(rate))
		again, err := Rate(bitrate.Format(rate))
		require.NoError(t, err)
		require.Equal(t, rate, again)
	})
}
