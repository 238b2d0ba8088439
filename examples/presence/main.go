// Command presence shows a live list of the members of a mesh in the terminal.
//
//	export PASSWORD=$(head -c 24 /dev/urandom | base64) # once; use the same value for all peers
//	presence -nick anna -listen 127.0.0.1:7001
//	presence -nick ben -listen 127.0.0.1:7002 127.0.0.1:7001
//
// It needs no gossip channel, because the mesh itself tracks membership. A peer that exits is
// removed immediately, and an unreachable peer is removed within five seconds. A program that
// also forwards frames can learn more about absent hosts from mesh.Router.Presence.
package main

import (
	"context"
	"fmt"
	"io"

	"github.com/overweave/overweave/examples/internal/member"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

func main() { member.Main("presence", run) }

func run(ctx context.Context, args []string, out io.Writer) error {
	router, err := member.New(args)
	if err != nil {
		return err
	}
	return member.Run(ctx, router, func(ctx context.Context) error {
		if err := router.WaitSync(ctx); err != nil {
			return err
		}
		for range router.WatchPeers(ctx) {
			show(out, router.Self().Name, router.Peers())
		}
		return nil
	})
}

// show draws the list again, from the top of the terminal.
func show(out io.Writer, self peer.Name, members []mesh.Peer) {
	const home, clear = "\x1b[H", "\x1b[J"
	fmt.Fprint(out, home, clear)
	fmt.Fprintf(out, "%d here\n\n", len(members))
	for _, m := range members {
		mark := " "
		if m.Name == self {
			mark = "*"
		}
		fmt.Fprintf(out, "%s %s  %s\n", mark, m.Name, m.Nickname)
	}
}
