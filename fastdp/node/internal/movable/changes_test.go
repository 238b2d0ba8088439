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
