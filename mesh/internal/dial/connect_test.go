package dial

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// records is a network in which every name has the same addresses.
type records struct {
	Network
	addrs string
}

func (r records) Resolve(context.Context, string) (addrs []netip.Addr, _ error) {
	for a := range strings.FieldsSeq(r.addrs) {
		addrs = append(addrs, netip.MustParseAddr(a))
	}
	return addrs, nil
}

func TestResolveOrdersAddresses(t *testing.T) {
	for answer, want := range map[string]string{
		"fd00::1 fd00::2 fd00::3 10.0.0.1":  "[fd00::1 10.0.0.1 fd00::2 fd00::3]",
		"10.0.0.2 10.0.0.1 fd00::1":         "[10.0.0.2 fd00::1 10.0.0.1]",
		"::ffff:10.0.0.1 10.0.0.1 10.0.0.2": "[10.0.0.1 10.0.0.2]",
	} {
		d := Dialer{Network: records{addrs: answer}}
		addrs, err := d.Resolve(t.Context(), Target{endpoint: endpoint{host: "peers.test"}})
		require.NoError(t, err)
		var ips []netip.Addr
		for _, a := range addrs {
			ips = append(ips, a.Addr())
		}
		require.Equal(t, want, fmt.Sprint(ips))
	}
}

func TestBracketsWithoutPort(t *testing.T) {
	e, err := parseTarget("[fd00::1]")
	require.NoError(t, err)
	require.Equal(t, netip.MustParseAddr("fd00::1"), e.addr)
	require.Zero(t, e.port)
}
