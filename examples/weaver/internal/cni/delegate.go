package cni

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/invoke"
	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/overweave/overweave/internal/format/input"
)

// A delegate is another IPAM plugin, such as host-local, that allocates a network's addresses. It
// receives every command with our own configuration and environment. The empty name means that the
// daemon allocates the addresses.
type delegate string

// delegateOf returns the IPAM plugin of a configuration. It ignores mistakes, which ADD reports.
func delegateOf(config []byte) delegate {
	var c struct {
		IPAM struct{ Type string }
	}
	_ = json.Unmarshal(config, &c)
	name := input.Trim(c.IPAM.Type)
	if slices.Contains([]string{"weaver", Name, IPAMName}, strings.ToLower(name)) {
		return ""
	}
	return delegate(name)
}

// needsInterface reports whether the delegate sends packets through the container's interface.
//
// All other delegates run before the interface exists. The daemon can then protect the interface from
// its first frame with rules that depend on the address.
func (d delegate) needsInterface() bool { return d == "dhcp" }

// find returns the path of the delegate's executable.
func (d delegate) find(args *skel.CmdArgs) (string, error) {
	path, err := invoke.FindInPath(string(d), filepath.SplitList(args.Path))
	if err != nil {
		return "", invalid("ipam.type: %v", err)
	}

	plugin, errPlugin := os.Stat(path)
	self, errSelf := os.Stat("/proc/self/exe")
	if errPlugin == nil && errSelf == nil && os.SameFile(plugin, self) { // it would delegate to itself without end
		return "", invalid("ipam.type: %q is this plugin; omit the key", d)
	}
	return path, nil
}

// A command is a value of CNI_COMMAND.
type command string

const (
	commandAdd    command = "ADD"
	commandDel    command = "DEL"
	commandCheck  command = "CHECK"
	commandGC     command = "GC"
	commandStatus command = "STATUS"
)

// environment returns the variables with which a delegate runs the command.
func (c command) environment(args *skel.CmdArgs) invoke.CNIArgs {
	return &invoke.Args{
		Command:       string(c),
		ContainerID:   args.ContainerID,
		NetNS:         args.Netns,
		IfName:        args.IfName,
		Path:          args.Path,
		PluginArgsStr: delegateArgs(args.Args),
	}
}

// delegateArgs returns CNI_ARGS for a delegate. The standard plugins refuse empty elements. Without
// IgnoreUnknown, they also refuse the arguments that are meant for this plugin. Those arguments
// stay in the list, because dhcp can be configured to send any argument as a DHCP option.
func delegateArgs(args string) string {
	pairs := slices.DeleteFunc(strings.Split(args, ";"), func(pair string) bool { return strings.TrimSpace(pair) == "" })

	isOurs := func(pair string) bool {
		key, _, _ := strings.Cut(pair, "=")
		return slices.Contains([]string{nameArg, serviceArg, fromArg, toArg}, key) || strings.HasPrefix(key, "K8S_POD_")
	}
	if slices.ContainsFunc(pairs, isOurs) {
		pairs = slices.Insert(pairs, 0, "IgnoreUnknown=1")
	}

	return strings.Join(pairs, ";")
}

// call passes a command that has no result to the delegate, if there is a delegate.
func (d delegate) call(ctx context.Context, c command, args *skel.CmdArgs) error {
	if d == "" {
		return nil
	}

	path, err := d.find(args)
	if err != nil {
		return err
	}

	err = invoke.ExecPluginWithoutResult(ctx, path, args.StdinData, c.environment(args), nil)
	return d.failure(ctx, err)
}

// allocate runs the delegate's ADD.
func (d delegate) allocate(ctx context.Context, args *skel.CmdArgs) (lease, error) {
	path, err := d.find(args)
	if err != nil {
		return lease{}, err
	}

	versioned, err := invoke.ExecPluginWithResult(ctx, path, args.StdinData, commandAdd.environment(args), nil)
	if err != nil {
		return lease{}, d.failure(ctx, err)
	}
	result, err := types100.NewResultFromResult(versioned)
	if err != nil {
		return lease{}, d.failure(ctx, err)
	}

	l, err := newLease(*result)
	return l, d.failure(ctx, err)
}

// release runs the delegate's DEL.
func (d delegate) release(ctx context.Context, args *skel.CmdArgs) error {
	// dhcp can hang for minutes while its server is down, and the interface has yet to be removed.
	if d.needsInterface() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, releaseTimeout)
		defer cancel()
	}

	return d.call(ctx, commandDel, args)
}

// tearDown releases a container's addresses and removes its interface, in the order that the delegate needs.
func (d delegate) tearDown(release, detach func() error) error {
	if d.needsInterface() {
		errRelease := release()
		return cmp.Or(detach(), errRelease)
	}

	// The delegate must not give an address to another container while this interface still has it.
	if err := detach(); err != nil {
		return err
	}
	return release()
}

// failure adds the delegate's name to its error, and keeps the error's code. ctx is the context in which the delegate ran.
func (d delegate) failure(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	name := "IPAM plugin " + string(d)

	// The library reports only that the process was killed.
	if ctx.Err() != nil {
		details := "timed out"
		if d.needsInterface() {
			details += "; check that a DHCP server runs on the overlay"
		}
		return types.NewError(types.ErrTryAgainLater, name, details)
	}

	code := types.ErrInternal
	if e, ok := errors.AsType[*types.Error](err); ok {
		code = e.Code
	}
	return types.NewError(code, name, err.Error())
}
