// Package podman implements the network plugin for Podman, following version 1.0.0 of netavark's
// plugin API. The plugin is stateless, and uses only the daemon's control socket.
//
// Addresses are allocated to the attachment ID "podman:NETWORK/CONTAINER/INTERFACE", so a container
// that restarts within the grace period keeps its addresses.
package podman

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

const (
	// driver is the name of the plugin's executable. A Podman network with this name is the default network.
	driver = "weave"
	// peerTimeout limits how long the daemon waits for its peers. commandTimeout is longer, so that the
	// user gets the daemon's explanation.
	peerTimeout, commandTimeout = 30 * time.Second, 40 * time.Second
	maxRequest                  = 1 << 20
)

var errRootless = errors.New("rootless Podman is not supported, because only root may connect a container " +
	"to the host's bridge; run Podman as root, with --userns=auto for an unprivileged container")

// Called reports whether Podman or netavark started this process. The weave command has the same name,
// but it has no commands info, create and teardown, and its setup command takes no path.
func Called() bool { return isPluginCall(os.Args) }

func isPluginCall(args []string) bool {
	if len(args) < 2 || filepath.Base(args[0]) != driver {
		return false
	}
	switch args[1] {
	case "info", "create":
		return len(args) == 2
	case "setup", "teardown":
		return len(args) == 3 && filepath.IsAbs(args[2])
	}
	return false
}

// Main runs the plugin and returns the exit status. Call it only if [Called] returns true.
func Main(version string) (status int) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	response, err := run(ctx, version, os.Args[1:])
	if err != nil {
		response, status = map[string]string{"error": err.Error()}, 1
	}
	if response != nil && json.NewEncoder(os.Stdout).Encode(response) != nil {
		return 1
	}
	return status
}

func run(ctx context.Context, version string, args []string) (response any, err error) {
	if args[0] == "info" {
		return map[string]string{"version": version, "api_version": "1.0.0"}, nil
	}
	if rootless() {
		return nil, errRootless
	}
	data, err := readRequest(os.Stdin)
	if err != nil {
		return nil, fmt.Errorf("read Podman's request: %w", err)
	}
	if args[0] == "create" {
		return create(ctx, data)
	}
	var c container
	if err := json.Unmarshal(data, &c); err != nil {
		return nil, fmt.Errorf("invalid request: %w", err)
	}
	if args[0] == "setup" {
		return c.setup(ctx, args[1])
	}
	return nil, c.teardown(ctx, args[1])
}

func readRequest(in *os.File) ([]byte, error) {
	if info, err := in.Stat(); err == nil && info.Mode()&os.ModeCharDevice != 0 { // typed in a terminal
		return nil, errors.New("no input; this command is only for Podman")
	}
	data, err := io.ReadAll(io.LimitReader(in, maxRequest+1))
	if len(data) > maxRequest {
		return nil, fmt.Errorf("larger than %d bytes", maxRequest)
	}
	return data, err
}

// rootless reports whether an ordinary user started Podman. Podman then makes itself root in a user
// namespace, and keeps the real user ID in its environment.
func rootless() bool {
	uid := os.Getenv("_CONTAINERS_ROOTLESS_UID")
	return uid != "" && uid != "0" || os.Geteuid() != 0
}
