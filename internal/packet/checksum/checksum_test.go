package checksum

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSum(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for n := range 300 {
		b := make([]byte, n)
		for i := range b {
			b[i] = byte(r.Uint32()) | byte(255*(n%2))
		}
		slow := uint64(n)
		for i := range b {
			slow += uint64(b[i]) << (8 * (1 - i%2))
		}
		for slow > 0xffff {
			slow = slow>>16 + slow&0xffff
		}
		require.Equal(t, ^uint16(slow), Final(Sum(b, uint32(n))), n)
	}
}
