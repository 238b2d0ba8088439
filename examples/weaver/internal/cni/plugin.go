// Package cni implements the CNI plugin through which Kubernetes and other runtimes attach
// containers to the overlay. It supports CNI 0.1.0 to 1.1.0. The plugin sends every request to
// the daemon's control socket.
//
// Addresses are allocated to the attachment ID "cni:NETWORK/CONTAINER/INTERFACE". This makes every
// command idempotent, and lets DEL work after the network namespace is gone. If the configuration
// names another IPAM plugin, that plugin allocates the addresses, and ADD cannot be repeated.
// Only then does the plugin keep any state: an empty file for each attachment.
package cni

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/cninode"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	// peerTimeout limits the time that the daemon waits for peers. Runtimes abort a command after a minute or more, and repeat it.
	peerTimeout = 30 * time.Second
	// daemonPoll is how often a plugin of a cluster tries to reach the daemon, and daemonTime for how long.
	daemonPoll, daemonTime = 200 * time.Millisecond, 25 * time.Second
	// restartTime replaces daemonTime on a node where the add-on has run before. An update includes
	// pulling the image. The kubelet allows two minutes to remove a sandbox, and four to create it.
	restartTime = 90 * time.Second
	// commandTimeout limits the time for a command, not counting the wait for the add-on.
	commandTimeout = 40 * time.Second
	stdinTimeout   = 10 * time.Second
	// releaseTimeout limits the time for which the release of a DHCP lease delays the removal of the interface.
	releaseTimeout = 10 * time.Second
	// undoTimeout limits the cleanup after a failed ADD.
	undoTimeout = releaseTimeout + 5*time.Second
	// maxConfig limits the configuration. It leaves room for the list of attachments that GC
	// receives, and for about 10,000 port mappings.
	maxConfig = 1 << 20
)

// Called reports whether a container runtime started this process as a plugin, that is, with
// CNI_COMMAND set and without arguments.
func Called() bool { return os.Getenv("CNI_COMMAND") != "" && len(os.Args) == 1 }

// Main runs the command that CNI_COMMAND names, and returns the exit code for the process.
func Main() int {
	err := decodeStdin()
	if err == nil {
		funcs := skel.CNIFuncs{Add: timed(add), Del: timed(del), Check: timed(check), GC: timed(collect), Status: timed(status)}
		if calledAs(IPAMName) {
			funcs = skel.CNIFuncs{Add: timed(allocate), Del: timed(release), Check: timed(checkAllocation)}
		}
		err = skel.PluginMainFuncsWithError(funcs, version.PluginSupports("0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"), "")
	}
	if err == nil {
		return 0
	}
	if err := err.Print(); err != nil {
		fmt.Fprintln(os.Stderr, "weaver:", err)
	}
	return 1
}

// decodeStdin replaces standard input with a pipe that carries the configuration in UTF-8. The CNI
// library always reads os.Stdin, and does so without a limit.
func decodeStdin() *types.Error {
	if os.Getenv("CNI_COMMAND") == "VERSION" { // which reads no input
		return nil
	}
	var config []byte
	done := make(chan error, 1)
	go func() {
		var err error
		config, err = textfile.ReadAll(os.Stdin, maxConfig)
		done <- err
	}()
	var err error
	select {
	case err = <-done:
	case <-time.After(stdinTimeout):
		err = fmt.Errorf("input did not end within %s", stdinTimeout)
	}
	var r, w *os.File
	if err == nil {
		r, w, err = os.Pipe()
	}
	if err != nil {
		return types.NewError(types.ErrIOFailure, "read network configuration from standard input", err.Error())
	}
	go func() {
		defer w.Close()
		_, _ = w.Write(config)
	}()
	os.Stdin = r
	return nil
}

// timed limits the time for a command.
func timed(command func(context.Context, *skel.CmdArgs) error) func(*skel.CmdArgs) error {
	return func(args *skel.CmdArgs) error {
		ctx, cancel := context.WithTimeout(context.Background(), addonTime()+commandTimeout)
		defer cancel()
		return command(ctx, args)
	}
}

// add implements the command ADD. It succeeds if the container is attached already. If it fails, or if this process is killed,
// the daemon undoes the partial attachment.
func add(ctx context.Context, args *skel.CmdArgs) error {
	c, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	r, err := c.request()
	if err != nil {
		return err
	}
	result, err := c.previous()
	if err != nil {
		return err
	}
	if result == nil {
		result = &types100.Result{CNIVersion: types100.ImplementedSpecVersion}
	}
	r.ID, r.NetNS, r.Interface = c.id(args.ContainerID, args.IfName), args.Netns, args.IfName
	values := parseArgs(args.Args)
	r.Wait, r.Pod = peerTimeout, podOf(values)
	r.Names, r.Service = input.List(values[nameArg]), values[serviceArg]
	if r.AllowFrom, r.AllowTo, err = c.accessRules(args.StdinData, args.Args); err != nil {
		return err
	}

	// A runtime does not tell a first start from a restart, and an earlier release has accepted such a configuration.
	r.StoredLists = allow.CheckNewText(r.AllowFrom, r.AllowTo) != nil

	exempt, err := exemptions(args.StdinData, args.Args)
	if err != nil {
		return err
	}
	r.AllowAddresses, r.Router = exempt.AllowAddresses, exempt.Router
	if r.MAC, err = c.requestedMAC(args.Args); err != nil {
		return err
	}
	if c.delegate != "" {
		err = c.addDelegated(ctx, args, r, result)
	} else {
		err = c.addAllocated(ctx, r, result)
	}
	if err != nil {
		return err
	}
	if !c.DNS.IsEmpty() {
		result.DNS = c.DNS
	}
	return types.PrintResult(result, c.CNIVersion)
}

// addAllocated attaches a container with addresses from the daemon, and adds the attachment to result.
func (c *config) addAllocated(ctx context.Context, r api.AttachRequest, result *types100.Result) error {
	ownRoutes := calledAs(Name) && c.hasOwnRoutes()
	if ownRoutes && slices.Contains(c.IPAM.Routes, nil) {
		return invalid("ipam.routes: an element is null")
	}
	r.DefaultRoute = r.DefaultRoute && !ownRoutes
	att, err := c.attachAndExpose(ctx, r)
	if err != nil {
		return err
	}
	describe(result, att, r.NetNS)
	if ownRoutes {
		if _, err := addRoutes(r.NetNS, att, c.ownRoutes()); err != nil {
			return errors.Join(err, c.detach(ctx, r.ID))
		}
		result.Routes = append(result.Routes, c.IPAM.Routes...)
	}
	return nil
}

// attachAndExpose attaches a container. It first exposes the host if the container needs it as a gateway,
// and the plugin is responsible for that. It returns a CNI error.
func (c *config) attachAndExpose(ctx context.Context, r api.AttachRequest) (att api.Attachment, err error) {
	if c.exposesHost() && r.DefaultRoute && r.Network == "" {
		if err := awaitAddon(func() error { return c.expose(ctx, r.Subnet) }); err != nil {
			return att, c.failure(err)
		}
	}
	err = awaitAddon(func() (err error) {
		att, err = c.attach(ctx, r)
		return err
	})
	if err != nil {
		return att, c.failure(err)
	}
	if r.Resolver && !att.Resolver.IsValid() {
		att.Warnings = append(att.Warnings, "the container gets no DNS server; omit --no-dns, and expose the host in the container's subnet")
	}
	printWarnings(att)
	return att, nil
}

// attach passes the open namespace on, since a daemon in a container does not see the paths of the runtime.
func (c *config) attach(ctx context.Context, r api.AttachRequest) (api.Attachment, error) {
	ns, err := os.OpenFile(r.NetNS, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a named pipe must not block the plugin
	if err != nil || !strings.HasPrefix(c.Socket, "/") {
		return c.client().Attach(ctx, r) // which explains what is wrong with the path
	}
	defer ns.Close()
	return c.client().AttachOpen(ctx, r, ns)
}

// warn writes an error that does not fail the command to standard error, which most runtimes log. It ignores nil.
func warn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "weaver:", err)
	}
}

// The keys in CNI_ARGS for a container's DNS names and for its service.
const nameArg, serviceArg = "WEAVE_NAME", "WEAVE_SERVICE"

// parseArgs returns the values in CNI_ARGS by their keys.
func parseArgs(args string) map[string]string {
	values := map[string]string{}
	for pair := range strings.SplitSeq(args, ";") {
		key, value, _ := strings.Cut(pair, "=")

		// The runtime names the pod first. An argument that a plugin has appended on behalf of the pod's
		// author must not rename the pod, because the name selects its network policies.
		if strings.HasPrefix(key, "K8S_POD_") && values[key] != "" {
			continue
		}
		values[key] = value
	}
	return values
}

// podOf returns the pod that Kubernetes names in CNI_ARGS, or nil.
func podOf(values map[string]string) *api.Pod {
	pod := &api.Pod{Namespace: values["K8S_POD_NAMESPACE"], Name: values["K8S_POD_NAME"], UID: values["K8S_POD_UID"]}
	if pod.Namespace == "" || pod.Name == "" {
		return nil
	}
	return pod
}

// describe adds an attachment to a result. It uses the runtime's path of the namespace.
func describe(result *types100.Result, att api.Attachment, netns string) {
	inside := len(result.Interfaces) + 1
	result.Interfaces = append(result.Interfaces,
		&types100.Interface{Name: att.Port},
		&types100.Interface{Name: att.Interface, Mac: att.MAC, Sandbox: netns})
	for _, addr := range att.Addresses {
		gateway := att.Gateway
		if addr.Addr().Is6() {
			gateway = att.Gateway6
		}
		result.IPs = append(result.IPs, &types100.IPConfig{
			Interface: types100.Int(inside),
			Address:   net.IPNet{IP: addr.Addr().AsSlice(), Mask: net.CIDRMask(addr.Bits(), addr.Addr().BitLen())},
			Gateway:   gateway.AsSlice(),
		})
	}
	if att.Resolver.IsValid() {
		result.DNS = types.DNS{Nameservers: []string{att.Resolver.String()}, Search: []string{att.Domain}}
	}
	if att.Gateway.IsValid() {
		result.Routes = append(result.Routes, &types.Route{Dst: everywhere4, GW: att.Gateway.AsSlice()})
	}
	if att.Gateway6.IsValid() {
		result.Routes = append(result.Routes, &types.Route{Dst: everywhere6, GW: att.Gateway6.AsSlice()})
	}
}

// addonTime returns how long a command waits for the add-on of a cluster.
func addonTime() time.Duration {
	if !inCluster() {
		return 0
	}
	if _, err := os.Stat(cninode.StampPath(ClusterSocket)); err == nil {
		return restartTime
	}
	return daemonTime
}

// awaitAddon repeats a request while the add-on of a cluster is being updated, or starts after a
// reboot. That includes a request that the stopping daemon has refused or dropped. A failed command
// would cost the pod its sandbox, and runtimes repeat it only after some time.
func awaitAddon(request func() error) error {
	for end := time.Now().Add(addonTime()); ; time.Sleep(daemonPoll) {
		begin := time.Now()
		err := request()
		// After peerTimeout, the error explains why the daemon has no address.
		if !interrupted(err) || time.Since(begin) >= peerTimeout || !time.Now().Before(end) {
			return err
		}
	}
}

// interrupted reports whether a request may have failed because the daemon is stopping or has stopped.
func interrupted(err error) bool {
	if answer, ok := errors.AsType[*api.Error](err); ok {
		return answer.Status == http.StatusServiceUnavailable
	}
	causes := []error{api.ErrNoDaemon, io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// failure converts an error of the daemon to a CNI error. It tells the runtime to try again later if the daemon cannot be reached
// or needs more time.
func (n network) failure(err error) error {
	code := types.ErrInternal
	var answer *api.Error
	switch {
	case !errors.As(err, &answer), answer.Status == http.StatusServiceUnavailable:
		code = types.ErrTryAgainLater
	case answer.Status == http.StatusUnprocessableEntity:
		code = types.ErrInvalidNetworkConfig
	}
	text := err.Error()
	if errors.Is(err, api.ErrNoDaemon) && inCluster() {
		text = "the add-on is not running on this node; `kubectl get pods -n kube-system -l name=weave-net -o wide` shows its pod " +
			"(without Kubernetes, run `weave launch`)"
	}
	return types.NewError(code, "network "+n.Name, text)
}
