//go:build kubernetes

package addon_test

import (
	"errors"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

const guessable = "WEAVE_PASSWORD=changeme"

// awaitExit waits until the add-on has exited with a message.
func (m *machine) awaitExit(message string) {
	m.rig.t.Helper()
	m.rig.until(m.name+" exits", func() error {
		if m.running() {
			return errors.New("the add-on is running")
		}
		return nil
	})
	require.Contains(m.rig.t, m.log(), message)
}

// unavailable returns the status and the message of the Node's condition NetworkUnavailable.
func (m *machine) unavailable() string {
	const path = `jsonpath={.status.conditions[?(@.type=="NetworkUnavailable")]['status','message']}`
	return m.cluster.kubectl("", "get", "node", m.name, "-o", path)
}

// TestNodesFounderRefusesPassword starts a new cluster with unacceptable passwords, and then corrects the password.
func TestNodesFounderRefusesPassword(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	a, b := c.node("a", 1), c.node("b", 2)

	a.start("WEAVE_PASSWORD=").awaitExit("no password is set")

	// Not even the first of the two rollouts may mistake an empty key for an open network.
	a.write("run/secret", "")
	a.start("WEAVE_PASSWORD=", "WEAVER_SECRET_FILE=/run/secret", "EXTRA_ARGS=--min-security=none").awaitExit("/run/secret")

	for _, m := range []*machine{a, b} {
		m.start(guessable).awaitExit("the password is guessable")
		require.Regexp(t, "^True .*the password is guessable", m.unavailable())
	}
	c.node("seed", 3).start(guessable, "IPALLOC_INIT=consensus=1").awaitExit("the password is guessable")

	// The first node to refuse has left nothing that the founder would wait for.
	r.await(b.start(withPassword))
	r.requireOneNetwork(b, a.start(withPassword))
	r.until("the condition is reset", func() error { return contains(a.unavailable(), "False") })
}

// TestNodesJoinWithGuessablePassword adds nodes to a cluster of the last release that has a guessable password.
func TestNodesJoinWithGuessablePassword(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	old := c.node("old", 1)
	old.weaver = r.released()
	r.await(old.start(guessable))

	added := c.node("added", 2).start(guessable)
	r.requireOneNetwork(old, added)
	problems, _ := added.cli("status problems") // problems change the exit code
	require.Regexp(t, `error .*the password is guessable`, problems)

	// The founder keeps its network after the upgrade, even if no other node is left.
	added.powerOff()
	c.kubectl("", "delete", "node", "added")
	old.stop(syscall.SIGTERM)
	old.weaver = r.weaver
	r.await(old.start(guessable))

	// A node that has started in order to join must not become the founder of a new network.
	old.powerOff()
	late := c.node("late", 3).start(guessable)
	late.awaitOutput("status problems", "cannot reach node old")
	c.kubectl("", "delete", "node", "old")
	late.awaitExit("a new network needs")
	require.Error(t, late.registered())

	r.await(late.start(guessable, "EXTRA_ARGS=--allow-weak-password"))
}
