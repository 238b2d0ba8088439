package quota

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	noisy  = Workload{"lab", "noisy"}
	second = Workload{"lab", "second"}
	shop   = Workload{"shop", "web"}
)

func TestExcess(t *testing.T) {
	type counts = map[Workload]int
	for name, c := range map[string]struct {
		used    counts
		unowned int
		want    counts
	}{
		"a workload may use what nobody else wants": {counts{noisy: 1300, shop: 100}, 0, counts{}},
		"small users keep everything":               {counts{noisy: 1400, second: 100, shop: 100}, 0, counts{noisy: 200}},
		"more workloads do not get a network more":  {counts{noisy: 450, second: 450, shop: 700}, 0, counts{noisy: 100, second: 100}},
		"the host's entries come first":             {counts{noisy: 1000}, 600, counts{noisy: 200}},
		"the host cannot take everything":           {counts{noisy: 200, shop: 100}, 1300, counts{}},
	} {
		require.Equal(t, c.want, census{capacity: 1600, used: c.used, unowned: c.unowned}.excess(busyMark), name)
	}
}

func TestLimitIsLiftedLateAndReportedForAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := limits{log: slog.New(slog.DiscardHandler)}
		limitedAt := func(used int) bool {
			l.update(census{capacity: 1600, used: map[Workload]int{noisy: used}}, busyMark, roomyMark)
			return l.limited[noisy]
		}
		require.False(t, limitedAt(1400))
		require.Empty(t, l.overloads())
		require.True(t, limitedAt(1401))
		require.True(t, limitedAt(1201))
		require.False(t, limitedAt(1200))
		require.Equal(t, []Workload{noisy}, l.overloads())
		time.Sleep(overloadMemory)
		require.Empty(t, l.overloads())
	})
}
