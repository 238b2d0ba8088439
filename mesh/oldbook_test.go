package mesh

import (
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// A router of release 0.9 has written the file in testdata, on a simulated clock. Never change it.
func TestAddressBookOfRelease09(t *testing.T) {
	stored, err := os.ReadFile("testdata/addressbook-0.9.json")
	require.NoError(t, err)

	const prefix peer.Name = 0x020000000000
	at := netip.MustParseAddrPort
	lost := time.Date(2000, 1, 1, 0, 1, 1, 33e6, time.UTC)
	want := []addressbook.Member{
		{Name: prefix + 1, Addr: at("10.0.0.1:6783"), Distance: 2, Neighbour: true},
		{Name: prefix + 3, Addr: at("10.0.0.3:6783"), Distance: 1, Neighbour: true, Leaf: true},
		{Name: prefix + 4, Addr: at("10.0.1.4:6783"), Distance: 9, Neighbour: true, Legacy: true},
		{Name: prefix + 5, Addr: at("10.0.1.5:6783"), Distance: 9, Neighbour: true, Lost: lost},
		{Name: prefix + 6, Addr: at("192.0.2.6:7000"), Distance: 32, Neighbour: true},
	}

	book, err := addressbook.Parse(stored)
	require.NoError(t, err)
	require.Equal(t, want, book.Members)

	// The target is down, so the router can find another member only in its book.
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Hour)
		network := meshtest.NewNetwork(time.Millisecond)
		config := func(name peer.Name, addr netip.AddrPort) Config {
			return Config{Name: name, Network: network.Host(addr.Addr()), Listen: addr, Password: []byte("secret")}
		}
		start(t, config(want[4].Name, want[4].Addr))

		owner := config(prefix+2, at("10.0.0.2:6783"))
		owner.Targets = []string{"10.0.0.1"}
		r := start(t, withRecord(owner, record.AddressBook, stored))

		time.Sleep(time.Minute)
		require.Len(t, r.Peers(), 2)
	})
}
