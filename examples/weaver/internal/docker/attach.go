package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/containerd/errdefs"
	dockercontainer "github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/container"
	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/docker/proxy"
	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/format/textfile"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Attachments attaches and detaches containers by their ID.
type Attachments interface {
	// Attach may be called repeatedly, and adds whatever is still missing.
	Attach(ctx context.Context, r api.AttachRequest) (api.Attachment, error)
	// Detach fails with [api.ErrNotAttached] if there is no such container.
	Detach(ctx context.Context, r api.DetachRequest) error
}

// inspect returns a container. One that was removed meanwhile does not run. A busy Docker may take long to answer: there is no time limit,
// since the container waits for its network.
func (w *Watcher) inspect(ctx context.Context, id string) (c dockercontainer.InspectResponse, running bool, err error) {
	answer, err := w.API().ContainerInspect(ctx, id, client.ContainerInspectOptions{})
	if errdefs.IsNotFound(err) {
		return c, false, nil
	}
	c = answer.Container
	return c, err == nil && c.State != nil && c.State.Running && c.NetworkSettings != nil, err
}

// Await waits until a newly started container is attached, if it was created through the proxy. If
// attaching fails, Await kills the container so that Docker's restart policy can retry.
func (w *Watcher) Await(ctx context.Context, id string) error { return w.await(ctx, id, true) }

// AwaitExec is like Await for a container whose program may already be running. It never kills the
// container.
func (w *Watcher) AwaitExec(ctx context.Context, id string) error { return w.await(ctx, id, false) }

func (w *Watcher) await(ctx context.Context, id string, isNew bool) error {
	c, running, err := w.inspect(ctx, id)
	if err != nil {
		return err
	}
	if running && proxy.Made(c) {
		err = w.attach(ctx, c, isNew)
	}
	if running && !errors.Is(err, errEnded) {
		return err
	}
	w.mu.Lock()
	f, failed := w.failures[cmp.Or(c.ID, id)] // a removed container has no ID
	w.mu.Unlock()
	switch {
	case failed && (!running || f.pid == c.State.Pid): // the handler of an event was first
		return f.err
	case running && w.exitedByItself(ctx, c):
		return nil
	}
	return err
}

// exitKilled is the exit code that Docker reports after SIGKILL.
const exitKilled = 128 + int(syscall.SIGKILL)

// exitedByItself reports whether a container's process has exited without being killed. A program
// starts as soon as its interface is complete, so a short program can finish before Attach returns.
// Its client must then get the program's exit code from Docker, and no error from the proxy.
func (w *Watcher) exitedByItself(ctx context.Context, c dockercontainer.InspectResponse) bool {
	now, running, err := w.inspect(ctx, c.ID)
	if err != nil || running && now.State.Pid == c.State.Pid {
		return false
	}
	return now.State == nil || now.State.ExitCode != exitKilled // Docker has no state after --rm
}

// failure is why the process of a container could not be attached.
type failure struct {
	pid    int
	err    error
	at     time.Time
	killed bool // by the watcher; otherwise attaching is tried again
}

// failureTime is how long a failure is remembered, for the client that has started the container.
const failureTime = time.Minute

// kill ends a container that could not be attached, and remembers why. Docker does not restart containers that are killed by its API.
func (w *Watcher) kill(c dockercontainer.InspectResponse, err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if f := w.failures[c.ID]; f.killed && f.pid == c.State.Pid { // it was killed for another caller
		return f.err
	}
	if killed := syscall.Kill(c.State.Pid, syscall.SIGKILL); !errors.Is(killed, syscall.ESRCH) {
		err = errors.Join(err, killed)
	}
	w.remember(c.ID, failure{pid: c.State.Pid, err: err, killed: true})
	return err
}

// remember records a failure, unless the process has been killed for an earlier one. The caller holds w.mu.
func (w *Watcher) remember(id string, f failure) {
	if earlier := w.failures[id]; earlier.killed && earlier.pid == f.pid {
		return
	}
	f.at = time.Now()
	maps.DeleteFunc(w.failures, func(_ string, old failure) bool { return f.at.Sub(old.at) > failureTime })
	w.failures[id] = f
}

// attach attaches a container once for each process, however often it is called. The attachment continues after ctx has ended. If it
// fails and the container isNew, which means that its program has not begun, the container is killed.
func (w *Watcher) attach(ctx context.Context, c dockercontainer.InspectResponse, isNew bool) error {
	if w.elsewhere(c) {
		return fmt.Errorf("container %s: %w", c.ID, errElsewhere)
	}
	w.mu.Lock()
	done, f := w.attached[c.ID] == c.State.Pid, w.failures[c.ID]
	w.mu.Unlock()
	switch {
	case done:
		return nil
	case f.killed && f.pid == c.State.Pid:
		return f.err
	}
	for {
		call := w.calls.DoChan(fmt.Sprint(c.ID, c.State.Pid), func() (any, error) { return nil, w.attachOnce(c) })
		select {
		case result := <-call:
			ended := errors.Is(result.Err, errEnded)
			switch {
			case ended && w.ctx.Err() == nil && syscall.Kill(c.State.Pid, 0) == nil:
				continue // an earlier process of the container has ended
			case errors.Is(result.Err, namespace.ErrNotFound):
				return fmt.Errorf("container %s: %w", c.ID, w.whyGone(ctx, c))
			case result.Err != nil && !ended && isNew:
				return w.kill(c, result.Err)
			}
			return result.Err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// errElsewhere is the error for containers of another host. This one may have a process with the same ID, which must not be touched.
var errElsewhere = errors.New("it is on another host: DOCKER_HOST or --docker-api points to a remote engine")

// whyGone says why this host does not have the process of a container: it has ended, as Docker will know in a moment, or runs elsewhere.
func (w *Watcher) whyGone(ctx context.Context, c dockercontainer.InspectResponse) error {
	for range 20 {
		now, running, err := w.inspect(ctx, c.ID)
		if err != nil {
			return err
		}
		if !running || now.State.Pid != c.State.Pid {
			return errEnded
		}
		if err := backoff.Sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
	return errElsewhere
}

// elsewhere reports whether the process of a container is another one on this host: in another container, or in the host's own network.
func elsewhere(c dockercontainer.InspectResponse) bool {
	found := describe(c)
	return found.IsElsewhere() || namespace.IsOwn(found.NetNS)
}

// errEnded is the error for a client that has started a container which ended before it was attached.
var errEnded = errors.New("it exited while it was being attached")

func (w *Watcher) attachOnce(c dockercontainer.InspectResponse) error {
	ctx, end := context.WithCancel(w.ctx)
	defer end()
	w.mu.Lock()
	w.attaching[c.ID] = end
	w.mu.Unlock()
	err := w.connect(ctx, c)
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.attaching, c.ID)
	switch {
	case err == nil:
		w.attached[c.ID] = c.State.Pid
		delete(w.failures, c.ID)
	case ctx.Err() != nil:
		return fmt.Errorf("container %s: %w", c.ID, errEnded)
	case !errors.Is(err, namespace.ErrNotFound): // the observer may stop the container before its client has asked
		w.remember(c.ID, failure{pid: c.State.Pid, err: err})
	}
	return err
}

// connect gives a container its addresses and names. The route for multicast comes last: the container's program waits for it.
func (w *Watcher) connect(ctx context.Context, c dockercontainer.InspectResponse) error {
	wanted, ok, err := proxy.Wanted(string(c.HostConfig.NetworkMode), c.Config.Env, true)
	if err != nil || !ok {
		return err
	}
	self := describe(c)
	request := api.AttachRequest{ID: c.ID, NetNS: self.NetNS, NoMulticastRoute: true, Routes: routesOfContainer(c)}
	lists, err := accesslabel.Parse(c.Config.Labels)
	if err != nil {
		return err
	}
	if lists.To != nil && !c.HostConfig.NetworkMode.IsNone() {
		return fmt.Errorf("label %s: Docker's bridge would bypass the rules; use a network of the driver %s, or --network none", accesslabel.To, plugin.Name)
	}
	request.AllowFrom, request.AllowTo = self.AllowFrom, self.AllowTo
	request.StoredLists = self.StoredLists

	exempt, err := proxy.Exemptions(c)
	if err != nil {
		w.Log.Warn("container's labels ignored", "container", self.Name, "err", err)
	}
	request.AllowAddresses, request.Router = exempt.AllowAddresses, exempt.Router

	if name := self.FQDN(); strings.HasSuffix(name, "."+strings.Trim(w.Domain, ".")) {
		request.Names = []string{name}
	}
	var attached api.Attachment
	if len(wanted.Fixed) > 0 {
		request.Addresses = wanted.Fixed
		if attached, err = w.Attachments.Attach(ctx, request); err != nil {
			return err
		}
	}
	request.Addresses = nil
	for _, request.Subnet = range wanted.Subnets {
		if attached, err = w.Attachments.Attach(ctx, request); err != nil {
			return err
		}
	}
	if !w.NoHosts {
		if err := container.RewriteHosts(self, attached.Addresses, w.extraHosts(ctx, c)); err != nil {
			w.Log.Warn("container's /etc/hosts not updated", "container", c.ID, "err", err)
		}
	}
	if w.NoMulticastRoute {
		return nil
	}
	request.Addresses, request.NoMulticastRoute = attached.Addresses, false
	_, err = w.Attachments.Attach(ctx, request)
	return err
}

// maxHostsFile limits the size of /etc/hosts, which the container can write to.
const maxHostsFile = 1 << 20

// extraHosts returns the entries of --add-host and the aliases of --link as NAME:IP. Docker has written the address for host-gateway and
// those of linked containers to the file /etc/hosts.
func (w *Watcher) extraHosts(ctx context.Context, c dockercontainer.InspectResponse) (list []string) {
	file, err := textfile.ReadRegular(c.HostsPath, maxHostsFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		w.Log.Warn("links and host-gateway omitted from /etc/hosts", "container", c.ID, "err", err)
	}
	for _, entry := range c.HostConfig.ExtraHosts {
		i := strings.IndexAny(entry, ":=")
		if i < 0 {
			continue
		}
		name, addr := entry[:i], strings.Trim(entry[i+1:], "[]")
		for line := range strings.Lines(string(file)) {
			if f := strings.Fields(line); addr == "host-gateway" && len(f) == 2 && f[1] == name {
				addr = f[0]
			}
		}
		list = append(list, name+":"+addr)
	}
	for _, link := range c.HostConfig.Links { // such as /db:/web/database
		name, alias, _ := strings.Cut(link, ":")
		name, alias = path.Base(name), path.Base(alias)
		if alias == name && w.inDNS(ctx, name) {
			continue // DNS follows its address
		}
		for line := range strings.Lines(string(file)) {
			if f := strings.Fields(line); len(f) > 1 && f[1] == alias && !slices.Contains(list, alias+":"+f[0]) {
				list = append(list, alias+":"+f[0])
			}
		}
	}
	return list
}

// inDNS reports whether the name of a container is its name in DNS: it was created through the proxy, without another host name.
func (w *Watcher) inDNS(ctx context.Context, name string) bool {
	if w.Domain == "" {
		return false
	}
	c, _, err := w.inspect(ctx, name)
	return err == nil && proxy.Made(c) && describe(c).FQDN() == name+"."+strings.Trim(w.Domain, ".")
}

// died ends the attachment of a container that has ended.
func (w *Watcher) died(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.attached, id)
	if end := w.attaching[id]; end != nil {
		end()
	}
}

// removed releases the addresses of a removed container at once. Those of a stopped one stay reserved for some time.
func (w *Watcher) removed(ctx context.Context, id string) {
	w.forgetStatus(id)
	w.Networks.ContainerRemoved(id)
	if err := w.Attachments.Detach(ctx, api.DetachRequest{ID: id}); err != nil && !errors.Is(err, api.ErrNotAttached) {
		w.Log.Warn("addresses of removed container not released", "container", id, "err", err)
	}
}

// keepWaitDir puts the waiting program into the directory of a container that was created through the proxy of Weave Net, or with
// another directory. Without it, the container could not start.
func (w *Watcher) keepWaitDir(c dockercontainer.Summary) {
	for _, m := range c.Mounts {
		if m.Destination != wait.Dir || m.Source == "" || m.Source == w.WaitDir || !strings.HasPrefix(c.Command, wait.Path) {
			continue
		}
		if _, err := os.Stat(filepath.Join(m.Source, filepath.Base(wait.Path))); err == nil {
			continue
		}
		if err := wait.Provide(m.Source, w.NoMulticastRoute); err != nil {
			w.Log.Warn("container created by another proxy cannot start", "container", c.ID, "err", err)
		}
	}
}
