package kubernetes

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
)

func TestCutOff(t *testing.T) {
	refused, down := mesh.TargetStatus{Err: mesh.ErrPassword}, mesh.TargetStatus{Err: errors.New("connection refused")}
	status := func(peers int, targets ...mesh.TargetStatus) mesh.Status {
		return mesh.Status{Peers: make([]mesh.PeerStatus, peers), Targets: targets}
	}
	require.NoError(t, cutOff(status(1)))
	require.NoError(t, cutOff(status(1, down, down)))
	require.NoError(t, cutOff(status(2, refused)), "the other node is in the minority")
	require.NoError(t, cutOff(status(1, refused, down)), "in a tie, the node without a password stays ready")
	require.Error(t, cutOff(status(2, refused, refused, refused)))

	st := status(1, refused, refused)
	require.ErrorContains(t, cutOff(st), "it has no password and other nodes require one")
	st.Encryption, st.Targets = true, st.Targets[:1]
	require.ErrorContains(t, cutOff(st), "list both passwords")
	st.Targets = []mesh.TargetStatus{{Err: mesh.ErrNoPassword}, down}
	require.ErrorContains(t, cutOff(st), "it has a password and other nodes have none; to turn on encryption, roll out the password with the argument --min-security=none")

	weaveNet := mesh.TargetStatus{Err: mesh.ErrNoPAKE}
	st.Targets = []mesh.TargetStatus{weaveNet, down}
	require.ErrorContains(t, cutOff(st), "roll out the argument --min-security=legacy")
	st.Peers = make([]mesh.PeerStatus, 2)
	require.NoError(t, cutOff(st), "the rollout must go on to replace the last Weave Net")
}
