package fleettest

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
)

const (
	// deadline is the time in which a healthy, connected host must get an address.
	deadline = 10 * time.Second
	// networkDeadline is the same for the creation and the removal of a network, which may wait for several peers in turn.
	networkDeadline = 30 * time.Second
	// maxJobs is the number of jobs that run at once.
	maxJobs = 3
)

// workloads records what the fleet has been promised, independently of what the hosts report.
type workloads struct {
	shared   network.Network // exists for the whole history
	jobs     []*job          // oldest first
	users    map[netip.Addr]*container
	subnets  map[string]network.Network // the networks that are in use, by ID
	unwanted map[string]time.Time       // since when each other network has awaited its removal, by ID
	removed  map[string]bool            // by ID
	samples  []sample                   // one for each day
}

func newWorkloads() workloads {
	return workloads{
		users: map[netip.Addr]*container{}, subnets: map[string]network.Network{},
		unwanted: map[string]time.Time{}, removed: map[string]bool{},
	}
}

// A container uses one address.
type container struct {
	name    string
	host    *host
	addr    netip.Prefix
	virtual bool // it stands for a service, whose only backend is on host
}

// A job has a network with a service, a service in the default network, and a member of the shared network.
type job struct {
	network    network.Network // zero if the creation has failed
	containers []*container
}

// healthy reports whether the calls of a host must succeed.
func (f *fleet) healthy(h *host) bool { return !f.partitioned && h.disk.works() }

// call calls a host with a time limit, and reports whether that has succeeded.
func (f *fleet) call(h *host, what string, limit time.Duration, do func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(f.t.Context(), limit)
	defer cancel()
	err := do(ctx)
	if f.healthy(h) {
		require.NoError(f.t, err, "%s on %v", what, h)
	}
	return err == nil
}

// use records an address, and checks that it is unique and lies in no network other than its own.
func (f *fleet) use(c *container) {
	require.Nil(f.t, f.users[c.addr.Addr()], "%s on %v has got %v, which is in use", c.name, c.host, c.addr)
	for _, n := range f.subnets {
		require.Equal(f.t, n.Subnet == c.addr.Masked(), n.Contains(c.addr.Addr()), "%v of %s on %v, and network %v", c.addr, c.name, c.host, n)
	}
	f.users[c.addr.Addr()] = c
}

// startContainer allocates an address in a subnet. The container has no address if an unhealthy host has failed.
func (f *fleet) startContainer(h *host, subnet netip.Prefix) *container {
	c := &container{name: fmt.Sprint("container", f.next()), host: h}
	ok := f.call(h, "allocate", deadline, func(ctx context.Context) (err error) {
		if err := h.networks.WaitSync(ctx); err != nil {
			return err
		}
		c.addr, err = h.addrs.Allocate(ctx, c.name, subnet)
		return err
	})
	if ok {
		f.use(c)
	}
	return c
}

func (f *fleet) stopContainer(c *container) {
	if f.users[c.addr.Addr()] == c {
		delete(f.users, c.addr.Addr())
	}
	if c.virtual || !slices.Contains(f.hosts, c.host) {
		return
	}
	delete(c.host.backends, c.name)
	c.host.announceBackends()
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Second)
	defer cancel()
	err := c.host.addrs.FreeAll(ctx, c.name) // a broken disk stores the change later
	if c.addr.IsValid() && c.host.disk.works() {
		require.NoError(f.t, err, "free %v on %v", c.addr, c.host)
	}
}

// create creates a network, and checks that its subnet is unused. The result is zero if an unhealthy host has failed.
func (f *fleet) create(h *host, name string) (n network.Network) {
	ok := f.call(h, "create "+name, networkDeadline, func(ctx context.Context) (err error) {
		n, err = h.networks.Create(ctx, network.Network{Name: name})
		return err
	})
	if !ok {
		return network.Network{}
	}
	for _, other := range f.subnets {
		require.False(f.t, other.Subnet.Overlaps(n.Subnet), "%v and %v", n, other)
	}
	for a, c := range f.users {
		require.False(f.t, n.Contains(a), "%v has %v of %s on %v", n, a, c.name, c.host)
	}
	f.subnets[n.ID] = n
	return n
}

// serve starts a backend of a new service, and returns the backend and the service's virtual address.
func (f *fleet) serve(h *host, service string, subnet netip.Prefix) []*container {
	backend := f.startContainer(h, subnet)
	if !backend.addr.IsValid() {
		return []*container{backend}
	}
	var virtual netip.Addr
	ok := f.call(h, "allocate for "+service, deadline, func(ctx context.Context) (err error) {
		virtual, err = h.networks.ServiceAddr(ctx, service, backend.addr.Masked())
		return err
	})
	if !ok {
		return []*container{backend}
	}
	h.backends[backend.name] = network.Backend{Service: service, Addr: backend.addr}
	h.announceBackends()
	front := &container{name: service, host: h, addr: netip.PrefixFrom(virtual, backend.addr.Bits()), virtual: true}
	f.use(front)
	return []*container{backend, front}
}

// startJob starts a job on random hosts.
func (f *fleet) startJob() *job {
	name, h := fmt.Sprint("job", f.next()), f.pick(f.hosts)
	f.log.note("%s starts on %v", name, h)
	j := &job{network: f.create(h, name)}
	if j.network.Subnet.IsValid() {
		j.containers = f.serve(h, j.network.Qualify("db", "weave.local"), j.network.Subnet)
		j.containers = append(j.containers, f.attach(f.pick(f.hosts), j.network)...)
	}
	j.containers = append(j.containers, f.serve(f.pick(f.hosts), name+".weave.local", netip.Prefix{})...)
	j.containers = append(j.containers, f.attach(f.pick(f.hosts), f.shared)...)
	return j
}

// attach starts a member of a network, once the host has heard of the network.
func (f *fleet) attach(h *host, n network.Network) []*container {
	known := f.call(h, "look up "+n.Name, deadline, func(ctx context.Context) error {
		for {
			_, err := h.networks.Lookup(ctx, n.ID)
			if err == nil || ctx.Err() != nil {
				return err
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
	if !known {
		return nil
	}
	return []*container{f.startContainer(h, n.Subnet)}
}

func (f *fleet) endJob(j *job) {
	for _, c := range j.containers {
		f.stopContainer(c)
	}
	delete(f.subnets, j.network.ID)
}

// endServices stops the services of all jobs. While a service runs, every host checks four times a second whether
// its backends are reachable, which would take most of the simulation's time.
func (f *fleet) endServices() {
	maps.DeleteFunc(f.users, func(_ netip.Addr, c *container) bool { return c.virtual })
	for _, h := range f.hosts {
		clear(h.backends)
		h.announceBackends()
	}
}

// probe checks that a random host gets addresses in the default network and in the shared network.
func (f *fleet) probe() {
	h := f.pick(f.hosts)
	f.stopContainer(f.startContainer(h, netip.Prefix{}))
	f.stopContainer(f.startContainer(h, f.shared.Subnet))
}

// runJob starts a job, and ends the oldest job if there are too many.
func (f *fleet) runJob() {
	f.jobs = append(f.jobs, f.startJob())
	if len(f.jobs) > maxJobs {
		f.endJob(f.jobs[0])
		f.jobs = f.jobs[1:]
	}
}

// removeNetworks removes the networks without a job. A network that had a member on a vanished host can be
// removed only after that host has been reclaimed.
func (f *fleet) removeNetworks() {
	h := f.pick(f.hosts)
	for _, n := range h.networks.List() {
		require.False(f.t, f.removed[n.ID], "the removed network %v is back on %v", n, h)
		if _, inUse := f.subnets[n.ID]; inUse {
			continue
		}
		if f.unwanted[n.ID].IsZero() {
			f.unwanted[n.ID] = time.Now()
		}
		ctx, cancel := context.WithTimeout(f.t.Context(), networkDeadline)
		err := h.networks.Remove(ctx, n.ID)
		cancel()
		if err != nil {
			require.Less(f.t, time.Since(f.unwanted[n.ID]), 3*day, "%v", err)
			continue
		}
		f.removed[n.ID] = true
		delete(f.unwanted, n.ID)
	}
}

// checkAgreement checks that every host still has its addresses and the networks in use, and sees no conflict.
func (f *fleet) checkAgreement() {
	require.Zero(f.t, f.bus.Stats().Panics, "%v", f.bus.Faults())
	for _, h := range f.hosts {
		s := h.addrs.Status()
		require.Empty(f.t, s.Disputes, "%v", h)
		require.Empty(f.t, s.Faults, "%v", h)
		require.Empty(f.t, s.Lost, "%v", h)
		require.Empty(f.t, s.ReclaimOff, "%v", h)
		require.Empty(f.t, h.networks.Status().Conflicts, "%v", h)
		for _, n := range f.subnets {
			require.Contains(f.t, h.networks.List(), n, "%v", h)
		}
	}
	for _, c := range f.users {
		if !c.virtual {
			require.Equal(f.t, []netip.Prefix{c.addr}, c.host.addrs.Lookup(c.name, c.addr.Masked()), "%s on %v", c.name, c.host)
		}
	}
}
