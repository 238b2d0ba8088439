package addressbook

import (
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// sample is a stored book. Later versions must still read it.
const sample = `{"owner":"02:00:00:00:00:01","targets":["hub.example.com"],"members":[` +
	`{"name":"02:00:00:00:00:02","addr":"203.0.113.7:6783","published":["192.168.1.5:6783"],"distance":3,"leaf":true},` +
	`{"name":"02:00:00:00:00:03","addr":"[2001:db8::3]:6783","distance":128,"neighbour":true,"legacy":true,"lost":"2027-01-04T05:00:00Z"}]}`

func TestSample(t *testing.T) {
	b, err := Parse([]byte(sample))
	require.NoError(t, err)
	require.Len(t, b.Members, 2)
	require.Equal(t, sample, string(b.Encode()))
}

func TestInvalidBooks(t *testing.T) {
	const member = `{"name":"02:00:00:00:00:02"}`
	for text, cause := range map[string]string{
		`{"members":[{}]}`: "invalid",
		`{"unnamed":[""]}`: "empty address",
		`{"members":[{"name":"02:00:00:00:00:02","published":[""]}]}`:           "member 02:00:00:00:00:02: empty address",
		`{"members":[` + strings.Repeat(member+",", MaxMembers) + member + `]}`: "1025 members, limit 1024",
	} {
		_, err := Parse([]byte(text))
		require.ErrorContains(t, err, cause)
	}
}

func TestRandomBooksSurviveEncoding(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	addr := func() netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(random.Uint32())}), uint16(random.Uint32()))
	}

	for range 100 {
		b := Book{Owner: 1}
		for range random.IntN(5) {
			m := Member{Name: peer.Name(1 + random.Uint64N(1<<47)), Distance: random.IntN(129), Leaf: random.IntN(2) == 0}
			if random.IntN(2) == 0 {
				m.Addr = addr()
				m.Lost = time.Unix(random.Int64N(1<<32), 0).UTC()
			}
			for range random.IntN(MaxAddrs) {
				m.Published = append(m.Published, addr())
			}
			b.Members = append(b.Members, m)
		}

		parsed, err := Parse(b.Encode())
		require.NoError(t, err)
		require.Equal(t, b, parsed)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(sample))
	f.Fuzz(func(t *testing.T, data []byte) {
		b, err := Parse(data)
		if err != nil {
			return
		}

		again, err := Parse(b.Encode())
		require.NoError(t, err)
		require.Equal(t, b.Encode(), again.Encode())
	})
}
