package gossip_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// logLines holds the lines of a log by number. It is never modified, because the bus reads it at any time.
type logLines map[int]string

func (l logLines) Encode() [][]byte {
	msg, _ := json.Marshal(l) // cannot fail
	return [][]byte{msg}
}

func (l logLines) Merge(other gossip.Data) gossip.Data {
	union := logLines{}
	maps.Copy(union, l)
	maps.Copy(union, other.(logLines))
	return union
}

// Digest lists the line numbers. They are sorted, so that equal logs have equal digests.
func (l logLines) Digest() []byte {
	if len(l) == 0 {
		return nil // a new peer then fetches the log from only one neighbour
	}
	digest, _ := json.Marshal(slices.Sorted(maps.Keys(l))) // cannot fail
	return digest
}

func (l logLines) Diff(digest []byte) (gossip.Data, error) {
	var numbers []int
	if err := json.Unmarshal(digest, &numbers); err != nil {
		return nil, err
	}
	missing := maps.Clone(l)
	for _, n := range numbers {
		delete(missing, n)
	}
	if len(missing) == 0 {
		return nil, nil
	}
	return missing, nil
}

// A logReplica is the Receiver of a log that spreads by anti-entropy alone.
type logReplica struct {
	lines  logLines
	notify func(received logLines)
}

func (r *logReplica) State() gossip.Data { return r.lines }

func (r *logReplica) OnGossip(msg []byte) (gossip.Data, error) {
	var received logLines
	if err := json.Unmarshal(msg, &received); err != nil {
		return nil, err
	}
	r.lines = r.lines.Merge(received).(logLines)
	r.notify(received)
	return nil, nil
}

func (*logReplica) OnUnicast(peer.Name, []byte) error                  { return nil }
func (*logReplica) OnBroadcast(peer.Name, []byte) (gossip.Data, error) { return nil, nil }
func (*logReplica) OnPeerGone(peer.Name)                               {}

// The second peer already has two of three lines, and so receives only the third line.
func ExampleDigestData() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	notify := func(received logLines) {
		fmt.Println("received", received)
		stop()
	}
	bus := gossiptest.New(gossiptest.Config{})
	for i, lines := range []logLines{{1: "build", 2: "test", 3: "ship"}, {1: "build", 2: "test"}} {
		node := bus.Node(gossip.Member{Name: peer.Name(i + 1)})
		if _, err := node.Join("log", &logReplica{lines, notify}); err != nil {
			panic(err)
		}
	}
	_ = bus.Run(ctx)
	// Output: received map[3:ship]
}
