package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/sleeve/station"
)

// actStation is the value of actVariable that makes the test binary call runStation. A station needs a process
// of its own to run in a namespace.
const actStation = "station"

// runStation joins a peer, and prints the results of calls to the office and to the partner.
func runStation(peer string) (exitCode int) {
	ctx, cancel := context.WithTimeout(context.Background(), waitAtMost)
	defer cancel()
	n, err := station.Join(ctx, station.Config{Peers: []string{peer}, Plaintext: true, Hostname: "laptop", IPv6: true})
	if err != nil {
		fmt.Println(err)
		return 1
	}
	defer n.Close()
	for _, addr := range []string{printer, printer6} {
		var got string
		for ; !strings.HasPrefix(got, "office") && ctx.Err() == nil; time.Sleep(lookEvery) {
			got = callSite(n, addr)
		}
		fmt.Println(got)
	}
	fmt.Println(callSite(n, partner))
	return 0
}

func (s *twoSites) checkStation() {
	laptop, err := s.lab.Host("laptop")
	require.NoError(s.t, err)
	_, err = s.wan.Join(laptop, netip.MustParsePrefix("10.99.0.9/24"))
	require.NoError(s.t, err)
	cmd := laptop.Command(s.t.Context(), weaverPath(s.t), "10.99.0.3")
	cmd.Env = append(os.Environ(), actVariable+"="+actStation)
	out, err := cmd.CombinedOutput()
	require.NoError(s.t, err, string(out))
	require.Equal(s.t, "office 192.168.7.1\noffice fd07::1\nrefused\n", string(out))
}
