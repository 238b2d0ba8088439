package hosts

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

func TestMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.Open(nodeext.Prefix(t.TempDir()))
		require.NoError(t, err)
		defer s.Close()
		m := loadMemory(s)
		note := func(addrs ...netip.Addr) bool { return m.note(slices.Values(addrs)) }
		staying, leaving := netip.MustParseAddr("11.0.0.1"), netip.MustParseAddr("2a00::1")
		require.True(t, note(staying, leaving))
		require.False(t, note(staying, leaving, netip.MustParseAddr("10.0.0.1")), "a private address needs no memory")

		time.Sleep(retention)
		note(staying)
		require.Contains(t, m.lastSeen, leaving)
		time.Sleep(2 * seenStep)
		note(staying)
		require.NotContains(t, m.lastSeen, leaving)

		require.NoError(t, s.Flush())
		time.Sleep(2 * retention)
		m = loadMemory(s)
		note()
		require.Contains(t, m.lastSeen, staying, "the members have had no time to connect")

		for i := range maxAbsent + 10 {
			m.lastSeen[netip.AddrFrom4([4]byte{12, 0, byte(i >> 8), byte(i)})] = time.Now()
		}
		note(staying)
		require.Len(t, m.lastSeen, maxAbsent+1)
		require.Contains(t, m.lastSeen, staying)
	})
}
