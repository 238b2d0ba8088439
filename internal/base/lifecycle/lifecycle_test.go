package lifecycle

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var missing, late Run
		var reports []error
		report := func(err error) { reports = append(reports, err) }
		missing.Expect(report)
		missing.Expect(report)
		late.Expect(report)
		require.ErrorIs(t, late.Check(), ErrNotRun)
		time.Sleep(Grace - 1)
		require.NoError(t, late.Begin())
		require.ErrorIs(t, late.Begin(), ErrRunBefore)
		require.NoError(t, late.Check())
		time.Sleep(2 * time.Nanosecond)
		synctest.Wait()
		require.Equal(t, []error{ErrNotRun}, reports)
	})
}
