package status

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
)

func TestPathsSayWhoCanRead(t *testing.T) {
	var r api.Report
	r.Router.Encryption = true
	r.Router.Peers = []mesh.PeerStatus{{Name: 2, Nickname: "hub"}, {Name: 3, Nickname: "office"}}
	r.Router.UnicastRoutes = []mesh.UnicastRoute{{Dest: 3, Via: 2}}
	require.Contains(t, pathsText(r), "hop by hop  hub may be able to read the traffic; no connection")

	r.Switch.Sessions = []overlay.SessionStatus{{Peer: 3, Via: 2, Reason: "no answer"}}
	require.Contains(t, pathsText(r), "hop by hop  hub can read the traffic; no answer\n")

	r.Switch.Sessions[0].EndToEnd = true
	require.Contains(t, pathsText(r), "end to end  no answer\n")
}
