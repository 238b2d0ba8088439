package node

import "context"

// prepareStop asks the other hosts to hold their frames for this host, and lets the frames in flight arrive.
// It returns false if the mesh has stopped already.
func (n *Node) prepareStop() (announced bool) {
	if n.machine.Crashing.Load() {
		return false
	}
	return n.engines.Router.PrepareRestart(context.Background())
}
