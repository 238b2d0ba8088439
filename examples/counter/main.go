// Command counter replicates a counter to all peers of a mesh.
//
//	export PASSWORD=$(head -c 24 /dev/urandom | base64) # once; use the same value for all peers
//	counter -name 0a::1 -listen 127.0.0.1:7001
//	counter -name 0a::2 -listen 127.0.0.1:7002 127.0.0.1:7001
//
// Every peer increments its own share of the counter once a second. The counter's value is the sum
// of all shares, so it stays correct even if updates are reordered or duplicated.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"time"

	"github.com/overweave/overweave/examples/internal/member"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// counter holds what each peer has counted; a part only grows.
type counter map[peer.Name]uint64

// MarshalBinary implements encoding.BinaryMarshaler.
func (c counter) MarshalBinary() ([]byte, error) { return json.Marshal(c) }

// Merge implements gossip.Mergeable.
func (c counter) Merge(other counter) (counter, bool) {
	union, more := counter{}, false
	maps.Copy(union, c) // which is nil if a peer has sent "null"
	for name, n := range other {
		if n > union[name] {
			union[name], more = n, true
		}
	}
	return union, more
}

func decode(b []byte) (c counter, err error) { return c, json.Unmarshal(b, &c) }

func (c counter) sum() (n uint64) {
	for _, part := range c {
		n += part
	}
	return n
}

func main() { member.Main("counter", run) }

func run(ctx context.Context, args []string, out io.Writer) error {
	router, err := member.New(args)
	if err != nil {
		return err
	}
	count, err := gossip.NewState(router, "counter", counter{}, decode, func(c counter) { fmt.Fprintln(out, c.sum()) })
	if err != nil {
		return err
	}
	self := router.Self().Name
	return member.Run(ctx, router, func(ctx context.Context) error {
		if err := count.WaitSync(ctx); err != nil { // a restarted peer continues from its earlier share
			return err
		}
		for {
			select {
			case <-time.After(time.Second):
				count.Change(func(now counter) counter { return counter{self: now[self] + 1} })
			case <-ctx.Done():
				return nil
			}
		}
	})
}
