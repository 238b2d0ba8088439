package lab_test

import (
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// An IPv6 address can be reached immediately after the link was created. A lost neighbour solicitation would
// be repeated only after a second.
func TestIPv6AtOnce(t *testing.T) {
	l := labtest.New(t)
	for i := range 20 {
		a, err := l.Host(fmt.Sprint("a", i))
		require.NoError(t, err)
		b, err := l.Host(fmt.Sprint("b", i))
		require.NoError(t, err)

		// Duplicate address detection for the link-local address would send a solicitation too.
		require.NoError(t, a.Do(func() error { return os.WriteFile("/proc/sys/net/ipv6/conf/default/accept_dad", []byte("0"), 0) }))

		_, err = l.Link(a, b, lab.LinkConfig{A: netip.MustParsePrefix("fd00::1/64"), B: netip.MustParsePrefix("fd00::2/64")})
		require.NoError(t, err)

		require.Equal(t, "hello", overTCP(t, a, b, netip.MustParseAddr("fd00::2")))
		require.Equal(t, "1", solicitationsSent(t, a))
	}
}

func solicitationsSent(t *testing.T, h *lab.Host) string {
	var counters []byte
	require.NoError(t, h.Do(func() (err error) {
		counters, err = os.ReadFile("/proc/thread-self/net/snmp6")
		return err
	}))

	match := regexp.MustCompile(`Icmp6OutNeighborSolicits\s+(\d+)`).FindSubmatch(counters)
	require.NotNil(t, match)
	return string(match[1])
}
