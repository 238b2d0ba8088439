package core

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"time"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// Reset removes the devices and rules of stopped daemons from this host; see [node.Reset]. It uses only Bridge, Port,
// HTTPAddr and DBPrefix of the configuration, which must come from [Config.WithDefaults].
func Reset(c Config) error { return Handover(c, nil) }

// State is the state file of a daemon that is not running.
type State = nodeext.State

// Handover is like Reset, but calls f with the state file instead of removing anything, unless f is nil.
func Handover(c Config, f func(nodeext.State) error) error {
	config := nodeConfig(c, nil)
	config.Ext.Migrate = f
	config.Ext.Prepare = func(nodeext.State) (*nodeext.Import, error) { return nil, checkControlSocket(c.HTTPAddr) }
	return Reword(node.Reset(context.Background(), config))
}

// Inspect calls f with the state file of a daemon that is not running. f must not write to that file.
func Inspect(c Config, f func(State) error) error {
	if err := checkControlSocket(c.HTTPAddr); err != nil {
		return err
	}

	config := nodeConfig(c, nil)
	config.Ext.Inspect = f
	return Reword(node.Reset(context.Background(), config))
}

// IsRunning reports whether a daemon listens on the control socket.
func (c Config) IsRunning() bool { return checkControlSocket(c.HTTPAddr) != nil }

// checkControlSocket returns an error if a daemon, which may have other files, listens at the address.
func checkControlSocket(address string) error {
	if address == "" {
		return nil
	}
	network := "tcp"
	if filepath.IsAbs(address) {
		network = "unix"
	}
	if conn, err := net.DialTimeout(network, address, time.Second); err == nil {
		return errors.Join(fmt.Errorf("a daemon is running at %s; stop it first", address), conn.Close())
	}
	return nil
}
