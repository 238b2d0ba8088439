package movable

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh"
)

const sample = `{"id":"vm","born":1,"term":2,"revision":0,"host":"02:00:00:00:00:01",` +
	`"identity":{"addresses":["10.32.0.1/12"],"allowTo":"@unheard-of","later":true}}`

func open(t *testing.T, s *store.Store) *Directory {
	router, err := mesh.New(mesh.Config{Name: 1, Plaintext: true})
	require.NoError(t, err)
	d, err := Open(Config{Bus: router, Store: s, Changed: func(string) {}, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	return d
}

func TestRecordOfLaterRelease(t *testing.T) {
	d := open(t, nil)
	d.Learn([]byte(sample))
	require.Equal(t, "vm", d.WithAddress(netip.MustParseAddr("10.32.0.1")).ID)
	require.JSONEq(t, sample, string(d.Encoded("vm")), "unknown fields are passed on")
	_, err := d.Get("vm").Workload()
	require.ErrorContains(t, err, "upgrade this host", "an unknown list does not open the workload")
}

// Release 0.9 has stored this spelling, and hosts compare the lists as text.
func TestSpellingOfHostRule(t *testing.T) {
	list, err := allow.Parse("@host:80/tcp,db,@internet,@refuse")
	require.NoError(t, err)

	identity := IdentityOf(workload.Record{Identity: workload.Identity{AllowTo: list}})
	require.Equal(t, "[ff00::686f:7374]:80/tcp,db,@internet,@refuse", identity.AllowTo)

	parsed, err := identity.parse("vm")
	require.NoError(t, err)
	require.Equal(t, list, parsed.AllowTo)
}

func TestEndedRecordExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
		require.NoError(t, err)
		defer s.Close()
		d := open(t, s)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go d.expire(ctx)
		d.Learn([]byte(sample))
		require.NoError(t, d.End(d.Get("vm")))

		time.Sleep(endedLife - time.Hour)
		restarted := open(t, s)
		restarted.Learn([]byte(sample))
		require.Empty(t, restarted.Reserved(), "an old copy does not bring the workload back")

		time.Sleep(3 * time.Hour)
		require.NoError(t, s.Flush())
		require.Zero(t, open(t, s).Get("vm"))
	})
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(sample))
	f.Add([]byte(`{"id":"vm","born":1,"term":1,"host":"02:00:00:00:00:01","identity":{"addresses":[""]}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		e, err := decode(data)
		if err != nil {
			return
		}
		require.True(t, e.supersedes(Record{}))
		encoded, err := json.Marshal(e.Record)
		require.NoError(t, err)
		again, err := decode(encoded)
		require.NoError(t, err)
		require.False(t, again.supersedes(e.Record) || e.supersedes(again.Record))
		require.True(t, again.Identity.Equal(e.Identity))
	})
}
