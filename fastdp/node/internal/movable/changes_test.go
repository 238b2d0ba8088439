package movable

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// restricted returns a record whose outbound list has changed at version 20.
func restricted() Record {
	r := newRecord()
	r.Since = 10
	r.AllowTo = "none"
	r.Changed = map[string]version{"allowTo": 20}
	return r
}

func TestLaterListOutlivesItsRecord(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(winner *Record)
		want string
	}{
		"outdated winner":    {func(*Record) {}, "none"},
		"list removed later": {func(r *Record) { r.Changed = map[string]version{"allowTo": 30} }, ""},
		"reused ID":          {func(r *Record) { r.Since = 30 }, ""},
		"release 0.7":        {func(r *Record) { r.Since = 0 }, ""},
		"other workload":     {func(r *Record) { r.MAC = "02:00:00:00:00:09" }, ""},
	} {
		winner := newRecord()
		winner.Term = 2
		winner.Since = 10
		c.edit(&winner)

		for _, order := range [][2]Record{{winner, restricted()}, {restricted(), winner}} {
			d := open(t, nil)
			d.Learn(encode(order[0]))
			d.Learn(encode(order[1]))

			require.Equal(t, winner.Term, d.Get("vm").Term, name)
			require.Equal(t, c.want, d.Get("vm").AllowTo, name)
		}
	}
}

func TestChangeSupersedesVersionFromFastClock(t *testing.T) {
	ahead := restricted()
	ahead.Changed["allowTo"] = time.Now().Add(time.Hour).UnixMilli()
	d := open(t, nil)
	d.Learn(encode(ahead))

	identity := ahead.Identity
	identity.AllowTo = "db"
	require.NoError(t, d.Revise(d.Get("vm"), identity))
	d.Learn(encode(ahead))
	require.Equal(t, "db", d.Get("vm").AllowTo)
}

// A host is restored from a backup of release 0.7, and changes a name before it meets its peers.
func TestChangeToOlderRecordUndoesNothing(t *testing.T) {
	backup := newRecord()
	backup.Born = time.Now().Add(-time.Hour).UnixMilli()

	editedBy07 := backup
	editedBy07.Revision++
	editedBy07.AllowTo = "none"

	edited := backup.withIdentity(editedBy07.Identity)

	d := open(t, nil)
	require.NoError(t, d.End(backup))
	ended := d.Get("vm")

	renamed := backup.Identity
	renamed.Names = []string{"new"}
	restored := backup.withIdentity(renamed)
	restored.Revision += 1000

	for _, newer := range []Record{editedBy07, edited, ended} {
		d := open(t, nil)
		d.Learn(encode(restored))
		d.Learn(encode(newer))

		require.Equal(t, newer.Live(), d.Get("vm").Live())
		require.Equal(t, newer.AllowTo, d.Get("vm").AllowTo)
	}
}

// FuzzJoin checks that two records cannot keep the hosts writing.
func FuzzJoin(f *testing.F) {
	moved := newRecord()
	moved.Term = 2
	moved.Since = 10
	f.Add([]byte(encode(moved)), []byte(encode(restricted())))

	f.Fuzz(func(t *testing.T, x, y []byte) {
		a, _ := decode(x)
		b, _ := decode(y)
		merged, _ := join(a, b)

		for _, e := range []entry{a, b, merged} {
			_, news := join(merged, e)
			require.False(t, news)
		}
	})
}
