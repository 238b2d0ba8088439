package rules

import (
	"encoding/json"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// A keptRig is a rig with a state file, whose workload is kept.
type keptRig struct {
	*rig
	store *store.Store
}

func withKeptRig(t *testing.T, test func(*testing.T, keptRig)) {
	withRig(t, func(t *testing.T, r *rig) {
		s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
		require.NoError(t, err)
		defer s.Close()

		r.kept = []string{"port"}
		r.start(s)
		test(t, keptRig{r, s})
	})
}

// save does one pass of both savers, and returns the entries of the parked workloads.
func (r keptRig) save() map[string]json.RawMessage {
	r.saveRunning(r.saverOf(true))
	r.saveRunning(r.saverOf(false))
	require.NoError(r.t, r.store.Flush())

	entries, err := r.store.ParkedAnswers()
	require.NoError(r.t, err)
	return entries
}

// restart stops the Manager, and starts another Manager that finds no device.
func (r keptRig) restart() {
	require.NoError(r.t, r.Close())
	require.NoError(r.t, r.store.Flush())
	r.start(r.store)
}

func TestParkedAnswersSurviveRestarts(t *testing.T) {
	for _, list := range []string{"any", "api.example"} {
		for name, loseDevice := range map[string]func(keptRig){
			"parked":   func(r keptRig) { r.Remove("port") },
			"rebooted": func(keptRig) {},
		} {
			t.Run(name+" with "+list, func(t *testing.T) {
				withKeptRig(t, func(t *testing.T, r keptRig) {
					r.allowTo(list)
					require.NoError(t, r.resolve(time.Hour, outside, inside))
					loseDevice(r)
					r.restart()
					r.restart()
					require.NotEmpty(t, r.AnswersOf("port").Valid())

					r.allowTo("other.example")
					require.Empty(t, r.opened())
					r.allowTo("api.example")
					require.Equal(t, []netip.Addr{outside}, r.opened())

					time.Sleep(time.Hour + 2*time.Second)
					require.Empty(t, r.opened())
				})
			})
		}
	}
}

func TestAddressBecomesProtectedWhileParked(t *testing.T) {
	withKeptRig(t, func(t *testing.T, r keptRig) {
		r.allowTo("api.example")
		require.NoError(t, r.resolve(time.Hour, outside))
		r.Remove("port")
		r.restart()

		r.cfg.IsInside = func(netip.Addr) bool { return true }
		r.allowTo("api.example")
		require.Empty(t, r.opened())

		// The entry from the pause still has the address.
		require.Len(t, r.save(), 1)
		r.start(r.store, r.job)
		require.NoError(t, r.Sync(t.Context(), false))
		require.Empty(t, r.opened())
		require.Empty(t, r.save())
	})
}

func TestParkedAnswersAreWrittenOnce(t *testing.T) {
	withKeptRig(t, func(t *testing.T, r keptRig) {
		r.allowTo("api.example")
		require.NoError(t, r.resolve(time.Hour, outside))
		r.Remove("port")
		require.Len(t, r.save(), 1)
		require.Zero(t, r.saveRunning(r.saverOf(true))+r.saveRunning(r.saverOf(false)))

		// A further write would bring the entry back.
		r.restart()
		require.NoError(t, r.store.ClearParkedAnswers())
		r.Remove("port")
		require.Empty(t, r.save())
	})
}

func TestResumedWorkloadIsSavedAgain(t *testing.T) {
	withKeptRig(t, func(t *testing.T, r keptRig) {
		for _, addr := range []netip.Addr{outside, outside.Next()} {
			require.NoError(t, r.resolve(time.Hour, addr))
			require.NotZero(t, r.saveRunning(r.saverOf(false)))
			r.Remove("port")
			r.restart()
		}
		require.Len(t, r.AnswersOf("port").Valid(), 2)
	})
}

func TestParkedAnswersEnd(t *testing.T) {
	for name, end := range map[string]func(keptRig){
		"forgotten":                  func(r keptRig) { r.Forget("port") },
		"expired":                    func(r keptRig) { time.Sleep(time.Hour); r.restart() },
		"detached during a rollback": func(r keptRig) { r.kept = nil; r.restart() },
	} {
		t.Run(name, func(t *testing.T) {
			withKeptRig(t, func(t *testing.T, r keptRig) {
				require.NoError(t, r.resolve(time.Hour, outside))
				r.Remove("port")
				require.Len(t, r.save(), 1)

				end(r)
				require.Empty(t, r.save())
				require.Empty(t, r.AnswersOf("port"))
			})
		})
	}
}
