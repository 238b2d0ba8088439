package presence_test

import (
	"fmt"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// answering is the code under test. In production, its source is the result of mesh.Router.Presence.
func answering(source presence.Source, replicas []peer.Name) (list []peer.Name) {
	for _, name := range replicas {
		if source.Of(name).State.Answers() {
			list = append(list, name)
		}
	}
	return list
}

// fixedStates is a Source whose states never change. The peers that it omits are Present.
type fixedStates map[peer.Name]presence.State

func (s fixedStates) Of(name peer.Name) presence.Presence { return presence.Presence{State: s[name]} }

func (fixedStates) Changed() <-chan struct{} { return nil }

// Code that accepts a Source can be tested without a mesh.
func ExampleSource() {
	source := fixedStates{2: presence.Forwarding, 3: presence.Suspect}
	fmt.Println(answering(source, []peer.Name{1, 2, 3}))
	// Output: [00:00:00:00:00:01 00:00:00:00:00:02]
}
