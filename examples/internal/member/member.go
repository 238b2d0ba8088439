// Package member is what the small examples of the mesh have in common: a peer made from a command line, which runs until
// it is interrupted.
package member

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/signal"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// Main runs a command until it ends or is interrupted, and ends the process if it fails.
func Main(command string, run func(ctx context.Context, args []string, out io.Writer) error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, command+":", err)
		os.Exit(1)
	}
}

// Password returns the password of the mesh from the environment, where other users cannot read it.
func Password() ([]byte, error) {
	password := os.Getenv("PASSWORD")
	if password == "" {
		return nil, errors.New("PASSWORD is not set; give all peers the same random password")
	}
	return []byte(password), nil
}

// New makes a peer from flags, the addresses of peers to connect to, and [Password].
func New(args []string) (*mesh.Router, error) {
	c := mesh.Config{Name: peer.Random()}
	hostname, _ := os.Hostname() // a nickname may be empty
	fs := flag.NewFlagSet("", flag.ContinueOnError)
	fs.TextVar(&c.Name, "name", c.Name, "name of this peer")
	fs.StringVar(&c.Nickname, "nick", hostname, "nickname")
	fs.TextVar(&c.Listen, "listen", netip.MustParseAddrPort("0.0.0.0:6783"), "address to listen on")
	if err := fs.Parse(args); err != nil {
		return nil, err
	}
	c.Targets = fs.Args()

	password, err := Password()
	if err != nil {
		return nil, err
	}
	c.Password = password
	return mesh.New(c)
}

// Run runs a peer and calls work, which must return when its context is done. The router outlives ctx, so
// that the peer can hand over its last writes and leave the mesh after an interrupt.
func Run(ctx context.Context, router *mesh.Router, work func(context.Context) error) error {
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	var g errgroup.Group
	g.Go(func() error { return router.Run(running) })
	g.Go(func() error {
		err := work(ctx)
		if ctx.Err() != nil {
			return nil
		}
		stop()
		return err
	})
	var err error
	select {
	case <-running.Done():
	case <-ctx.Done():
		if err = router.Leave(running); errors.Is(err, mesh.ErrClosed) { // the router had not started yet
			err = nil
		}
		stop()
	}
	return cmp.Or(g.Wait(), err)
}
