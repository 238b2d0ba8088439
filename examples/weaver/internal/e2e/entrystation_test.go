//go:build docker

package e2e

import (
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
)

// This file has the further checks of the stations in TestEntryPoints.

// stationOwner is the user who runs weaver-station.
const stationOwner = 1000

var asOwner = asUser(stationOwner)

// checkProxyUsers checks who is admitted. TestEntryPoints has shown that the user nobody is not.
func checkProxyUsers(s *entryScene) {
	for _, uid := range []int{stationOwner, 0} {
		for _, address := range []string{"127.0.0.1:1080", "[::1]:1080"} {
			waitFor(s.t, func() bool { return s.localUser(uid).usesProxy(address) })
		}
	}
	assert.False(s.t, s.localUser(nobody).usesProxy("127.0.0.1:1080"))

	s.background("WEAVE_" + withPassword + asOwner + "./weaver-station proxy --listen 1081 --allow-other-users" + stationPeers)
	waitFor(s.t, func() bool { return s.localUser(nobody).usesProxy("127.0.0.1:1081") })
}

func checkForwardUsers(s *entryScene) {
	t := s.t
	getsPage := func(uid int, address string) bool {
		_, body := s.localUser(uid).request(address, "GET /")
		return body == "the page"
	}

	for _, uid := range []int{stationOwner, 0} {
		for _, address := range []string{"127.0.0.1:8080", "[::1]:8080"} {
			waitFor(t, func() bool { return getsPage(uid, address) })
		}
	}
	assert.False(t, getsPage(nobody, "127.0.0.1:8080"))

	l, err := s.web.Listen("tcp", ":81")
	require.NoError(t, err)
	defer l.Close()
	require.NoError(t, l.(*net.TCPListener).SetDeadline(time.Now().Add(waitAtMost)))

	// The station is frozen, so the client has certainly closed its socket before the station accepts it.
	station := s.sh("grep -lx weaver-station /proc/[0-9]*/comm | cut -d / -f 3")
	s.sh("kill -STOP " + station)
	require.NoError(t, s.localUser(nobody).send("127.0.0.1:8081", "from nobody").Close())
	s.sh("kill -CONT " + station)

	owners := s.localUser(stationOwner).send("127.0.0.1:8081", "from the owner")
	defer owners.Close()
	require.NoError(t, owners.(*net.TCPConn).CloseWrite())

	conn, err := l.Accept()
	require.NoError(t, err)
	defer conn.Close()
	message, err := io.ReadAll(conn)
	require.NoError(t, err)
	assert.Equal(t, "from the owner", string(message))

	s.background("WEAVE_" + withPassword + asOwner + "./weaver-station forward 8082:web:80 --allow-other-users" + stationPeers)
	waitFor(t, func() bool { return getsPage(nobody, "127.0.0.1:8082") })
}

// checkStationHidesFiles lets a container ask examples/station for the password's file in its working directory.
func checkStationHidesFiles(s *entryScene) {
	var address string
	waitFor(s.t, func() bool {
		entries := s.peer.report().DNS.Entries
		i := slices.IndexFunc(entries, func(e dns.Entry) bool { return e.Hostname == "anna.weave.local." })
		if i >= 0 {
			address = entries[i].Addr.String() + ":80"
		}
		return i >= 0
	})

	container := outsider{enter: s.web.Do}
	waitFor(s.t, func() bool {
		code, _ := container.request(address, "GET /")
		return code == http.StatusOK
	})

	_, body := container.request(address, "GET /password")
	assert.NotContains(s.t, body, entryPassword)
}
