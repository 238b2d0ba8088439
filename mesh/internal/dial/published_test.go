package dial

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/topology"
)

func TestDialableAddresses(t *testing.T) {
	publish := func(list string) topology.Details {
		var p topology.Profile
		for text := range strings.FieldsSeq(list) {
			p.Addrs = append(p.Addrs, netip.MustParseAddrPort(text))
		}
		return p.Encode()
	}
	p := NewPlanner(Config{}, topology.New(&topology.Entry{Name: 1, Details: publish("172.17.0.2:1")}, rand.IntN))

	for list, want := range map[string]string{
		"172.17.0.2:1 172.17.0.2:2":                    "[172.17.0.2:2]",
		"127.0.0.1:1 [::1]:1 [::ffff:127.0.0.1]:1":     "[]",
		"0.0.0.0:1 224.0.0.1:1 [fe80::1]:1 10.0.0.1:0": "[]",
		"10.0.0.1:1 10.0.0.2:1 10.0.0.3:1 10.0.0.4:1":  "[10.0.0.1:1 10.0.0.2:1 10.0.0.3:1]",
	} {
		require.Equal(t, want, fmt.Sprint(p.dialable(publish(list), netip.AddrPort{})), list)
	}
}
