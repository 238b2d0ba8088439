package state_test

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/mesh/state"
)

type nullDevice struct{}

func (nullDevice) Files() ([]*os.File, error) {
	f, err := os.Open(os.DevNull)
	return []*os.File{f}, err
}

func TestUnclaimedEntriesAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file, err := handover.New()
		require.NoError(t, err)
		defer file.Close()

		dir := t.TempDir()
		startWith := func(names ...string) *state.State {
			st, err := state.Open(state.Config{Dir: dir, Handover: file})
			require.NoError(t, err)
			for _, name := range names {
				resume := func([]*os.File) (nullDevice, error) { return nullDevice{}, nil }
				_, err := handover.Open(st.Handover(), name, resume, func() (nullDevice, error) { return nullDevice{}, nil })
				require.NoError(t, err)
			}
			return st
		}
		require.NoError(t, startWith("used", "obsolete").Close())

		st := startWith("used")
		defer st.Close()
		require.True(t, st.Handover().Has("obsolete"))

		time.Sleep(time.Minute)
		require.False(t, st.Handover().Has("obsolete"))
		require.True(t, st.Handover().Has("used"))
	})
}
