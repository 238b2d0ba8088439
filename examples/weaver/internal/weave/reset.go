package weave

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/daemon"
)

// spreadTime is the time for other peers to hear that this one has left.
const spreadTime = 500 * time.Millisecond

// reset removes everything of the daemon from this host. Unless forced, it first gives the address space to other peers.
func (c *Command) reset(ctx context.Context, args []string) error {
	force := len(args) == 1 && args[0] == "--force"
	if len(args) > 0 && !force {
		return errUsage
	}
	switch st := c.Service.State(ctx); {
	case force:
	case st.Running && st.PID != 0:
		_, _ = c.Client.WeaveNet(ctx, http.MethodDelete, "/peer") // the host is reset all the same
		time.Sleep(spreadTime)
	case st.Exists:
		return failure{exitFailure, "ERROR: weave is not running; unable to remove from cluster.\n" +
			"Start it with 'weave launch', or clean up with 'weave reset --force' and run 'weave rmpeer' on another host."}
	}
	if err := c.Service.Stop(ctx); err != nil {
		return err
	}
	err := daemon.Reset(daemon.Config{
		Port: c.portOfDaemon(), Bridge: c.Bridge, HTTPAddr: c.socket(), DBPrefix: c.Service.Dir + "/",
		Log: slog.New(slog.NewTextHandler(c.Err, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	if err != nil { // the next reset needs the files
		return err
	}
	return errors.Join(c.removeFiles(), c.Service.Remove(ctx))
}

// portOfDaemon returns the port with which the daemon was launched; 0 is the default.
func (c *Command) portOfDaemon() uint16 {
	text := c.getenv("WEAVE_PORT")
	if job, err := c.Service.Job(); err == nil {
		for _, arg := range job.Args {
			if port, found := strings.CutPrefix(arg, "--port="); found {
				text = port
			}
		}
	}
	port, _ := strconv.ParseUint(text, 10, 16)
	return uint16(port)
}
