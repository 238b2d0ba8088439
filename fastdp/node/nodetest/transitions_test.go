package nodetest_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
)

var errStep = errors.New("the test fails this step")

// A stepRig is a cluster in which a test can fail the steps of a change on the host b. A hypervisor holds
// each TAP device that the test lists.
type stepRig struct {
	*cluster
	client    node.Workload // on the host a
	endpoints nodeext.Endpoints
	dir       string

	mu      sync.Mutex
	allowed int      // the number of steps that still succeed, or -1 for all
	failed  []string // the steps that have failed
	held    map[string]bool

	beforeDetach func() // may be nil; runs before the host b removes a device
}

func withStepRig(t *testing.T, test func(*stepRig)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		r := &stepRig{cluster: c, dir: t.TempDir(), allowed: -1, held: map[string]bool{}}
		c.Host("b")
		r.start("a")
		r.start("b")
		time.Sleep(5 * time.Second)

		// These workloads also make both hosts members of the network, and allocate its shared gateway.
		c.createShop()
		r.client = c.attach("a", node.Request{ID: "client", Network: "shop"})
		c.attach("b", node.Request{ID: "bystander", TAP: true, Keep: true, Network: "shop", Service: "web"})
		test(r)
	})
}

func (r *stepRig) start(host string) {
	config := node.Config{Password: "secret", Peers: []string{"a", "b"}}
	config.Ext = nodeext.Options{
		Prefix: nodeext.Prefix(r.dir + "/" + host + "-"),
		Built:  func(n nodeext.Node) { r.endpoints = n.Endpoints },
	}
	machine.Adapt(&config, func(m *machine.Machine) {
		m.Kernel = steppedKernel{m.Kernel, r, host}
		if host == "b" {
			m.BeforeStep = r.beforeStep
		}
	})

	n, err := r.Host(host).Join(r.t.Context(), config)
	require.NoError(r.t, err)
	r.nodes[host] = n
}

func (r *stepRig) beforeStep(_, step string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.allowed != 0 {
		r.allowed--
		return nil
	}
	r.failed = append(r.failed, step)
	return errStep
}

// allow lets a number of steps succeed, and fails all later steps. It returns the step that failed first
// since the previous call, or "".
func (r *stepRig) allow(steps int) (failed string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.failed) > 0 {
		failed = r.failed[0]
	}
	r.allowed = steps
	r.failed = nil
	return failed
}

func (r *stepRig) hold(host string, held bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held[host] = held
}

type steppedKernel struct {
	machine.Kernel
	rig  *stepRig
	host string
}

func (k steppedKernel) Held(string) bool {
	k.rig.mu.Lock()
	defer k.rig.mu.Unlock()
	return k.rig.held[k.host]
}

func (k steppedKernel) OpenHost(c hostnet.Config) (machine.Host, error) {
	h, err := k.Kernel.OpenHost(c)
	return dockerHost{watchedHost{h, k}}, err
}

// A watchedHost lets a test look at the cluster while a device still exists.
type watchedHost struct {
	machine.Host
	kernel steppedKernel
}

func (h watchedHost) Detach(ctx context.Context, port string) error {
	rig := h.kernel.rig
	rig.mu.Lock()
	before := rig.beforeDetach
	rig.mu.Unlock()

	if before != nil && h.kernel.host == "b" {
		before()
	}
	return h.Host.Detach(ctx, port)
}

// A dockerHost moves the interface of an endpoint into the namespace "w" at once.
type dockerHost struct{ machine.Host }

func (h dockerHost) Prepare(ctx context.Context, a hostnet.Attachment) (net.HardwareAddr, error) {
	a.NetNS = "/run/netns/w"
	return h.Attach(ctx, a)
}

// state describes everything on a host that a change to the workload "w" can affect.
func (r *stepRig) state(host string) map[string]string {
	n, h := r.nodes[host], r.Host(host)
	state := map[string]string{}
	note := func(key string, value any) {
		text, err := json.MarshalIndent(value, "", " ")
		require.NoError(r.t, err)
		state[host+" "+key] = string(text)
	}

	workloads := slices.Concat(n.Workloads(), n.HostInterfaces())
	for i, w := range workloads {
		workloads[i].Changed = time.Time{}
		for _, addr := range addrsOf(w) {
			client := addrsOf(r.client)[0]
			note("verdict for "+addr.String(), n.Decide(allow.Connection{Source: client, Destination: addr, Protocol: allow.TCP, Port: 22}))
		}
	}
	note("workloads", workloads)

	devices := slices.Concat(h.Interfaces(""), h.Interfaces("w"))
	for i := range devices { // these fields describe the last call, and not the device
		devices[i].Moved = false
		devices[i].NoMulticastRoute = false
	}
	note("devices", fmt.Sprintf("%+v", devices))
	note("services", h.Services("w"))
	note("lost rules", slices.ContainsFunc(n.Status().ProblemDetails, func(p problem.Problem) bool { return p.Code == problem.RulesLost }))

	// Which owner stands for a movable workload depends on where that workload has been.
	var allocated []string
	for _, o := range n.Parts().IPAM.Owners() {
		for _, addr := range o.Addrs {
			allocated = append(allocated, addr.String())
		}
	}
	note("allocated", slices.Sorted(slices.Values(allocated)))

	var names []string
	for _, e := range n.Parts().Names.Entries() {
		if e.Live() && e.Origin == n.Status().Mesh.Name {
			names = append(names, e.Hostname+" "+e.Addr.String())
		}
	}
	note("names", names)
	return state
}

func (r *stepRig) clusterState() map[string]string {
	state := r.state("a")
	maps.Copy(state, r.state("b"))
	state["backends"] = fmt.Sprint(r.Host("a").Services("client"))
	return state
}

// A transition prepares a workload, and returns the request that changes it on the host b.
type transition func(r *stepRig, kind node.Request) (request func(context.Context) error)

func (r *stepRig) attachTo(host string, req node.Request) func(context.Context) error {
	if !req.TAP {
		req.NetNS = "w"
		r.Host(host).AddNetNS("w")
	}
	return func(ctx context.Context) error {
		_, err := r.nodes[host].Attach(ctx, req)
		return err
	}
}

func (r *stepRig) park(host string) { require.NoError(r.t, r.nodes[host].Unplug(r.t.Context(), "w")) }

// workloadKinds returns a request with all features for each kind of workload.
func workloadKinds(t *testing.T) map[string]node.Request {
	kinds := map[string]node.Request{
		"container":         {},
		"kept container":    {Keep: true},
		"movable container": {Movable: true},
		"guest":             {TAP: true, DHCP: true},
		"kept guest":        {TAP: true, DHCP: true, Keep: true, Owner: 1000},
		"movable guest":     {TAP: true, DHCP: true, Movable: true, Owner: 1000},
		"existing device":   {TAP: true, DHCP: true, Movable: true, Device: "tap100i0"},
	}
	for name, req := range kinds {
		req.ID = "w"
		req.Network = "shop"
		req.Names = []string{"w"}
		req.Service = "web"
		req.DefaultRoute = true
		req.AllowFrom = mustParse(t, "10.0.0.0/8:80")
		kinds[name] = req
	}
	return kinds
}

var localTransitions = map[string]transition{
	"create": func(r *stepRig, kind node.Request) func(context.Context) error {
		return r.attachTo("b", kind)
	},
	"attach again": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("b", kind)
		kind.Names = []string{"second"}
		kind.Hairpin = true
		kind.AllowFrom = mustParse(r.t, "10.0.0.0/8")
		return r.attachTo("b", kind)
	},
	"update": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("b", kind)
		return func(ctx context.Context) error {
			return r.nodes["b"].Update(ctx, "w", func(w *node.Workload) error {
				w.Names = []string{"renamed"}
				w.Service = ""
				w.AllowFrom = nil
				return nil
			})
		}
	},
	"unplug": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("b", kind)
		return func(ctx context.Context) error { return r.nodes["b"].Unplug(ctx, "w") }
	},
	"resume": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("b", kind)
		r.park("b")
		return r.attachTo("b", node.Request{ID: "w", TAP: kind.TAP, Network: "shop", AllowFrom: mustParse(r.t, "none")})
	},
	"delete": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("b", kind)
		r.park("b")
		return func(ctx context.Context) error { return r.nodes["b"].Detach(ctx, "w") }
	},
}

var moveTransitions = map[string]transition{
	"resume from another host": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("a", kind)
		r.park("a")
		return r.attachTo("b", node.Request{ID: "w", TAP: kind.TAP, Resume: true})
	},
	"force": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("a", kind)
		return r.attachTo("b", node.Request{ID: "w", TAP: kind.TAP, Force: true})
	},
}

var migrationTransitions = map[string]transition{
	"prepare": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("a", kind)
		return r.attachTo("b", node.Request{ID: "w", TAP: true, Incoming: true})
	},
	"take from an idle device": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("a", kind)
		r.attach("b", node.Request{ID: "w", TAP: true, Incoming: true})
		return r.attachTo("b", node.Request{ID: "w", TAP: true, Names: []string{"second"}})
	},
	"cancel": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("a", kind)
		r.attach("b", node.Request{ID: "w", TAP: true, Incoming: true})
		return func(ctx context.Context) error { return r.nodes["b"].Unplug(ctx, "w") }
	},
	"take back": func(r *stepRig, kind node.Request) func(context.Context) error {
		r.attach("b", kind)
		r.hold("b", true)
		r.migrate("w", "a")
		r.hold("a", true)
		return r.attachTo("b", node.Request{ID: "w", TAP: true, Force: true})
	},
}

// TestEveryStepCanFail fails each step of each transition, for each kind of workload. Every host must then
// be as it was, and the request must succeed when it is repeated.
func TestEveryStepCanFail(t *testing.T) { failEachTransition(t, false) }

// TestFailedStepLeavesNothingOnTheDisk also restarts the node after each failure.
func TestFailedStepLeavesNothingOnTheDisk(t *testing.T) {
	labtest.Heavy(t)
	failEachTransition(t, true)
}

func failEachTransition(t *testing.T, restart bool) {
	run := func(name string, prepare transition, kind node.Request) {
		t.Run(name, func(t *testing.T) {
			withStepRig(t, func(r *stepRig) { r.failEachStep(prepare(r, kind), restart) })
		})
	}

	for name, kind := range labtest.Sample(t, workloadKinds(t), "container", "movable guest") {
		transitions := maps.Clone(localTransitions)
		if kind.Movable {
			maps.Copy(transitions, moveTransitions)
		}
		if kind.Movable && kind.TAP {
			maps.Copy(transitions, migrationTransitions)
		}
		for transitionName, prepare := range transitions {
			run(name+"/"+transitionName, prepare, kind)
		}
	}

	run("guest without a record/attach", attachStray, node.Request{})
	run("host/expose", exposeHost, node.Request{})
	run("endpoint/create", createEndpoint, node.Request{})
	run("backup/apply", applyBackup, workloadKinds(t)["movable guest"])
}

// attachStray gives the host b a state file that is older than a restricted guest.
func attachStray(r *stepRig, _ node.Request) func(context.Context) error {
	file := r.dir + "/b-weaver.db"
	time.Sleep(time.Second)
	old, err := os.ReadFile(file)
	require.NoError(r.t, err)

	vm := r.attach("b", node.Request{ID: "w", TAP: true, Keep: true, NoResolver: true, AllowTo: mustParse(r.t, "none")})
	r.Host("b").Seal(vm.Port)
	r.Host("b").Crash()
	require.NoError(r.t, os.WriteFile(file, old, 0o600))
	r.start("b")
	time.Sleep(2 * time.Minute)

	return r.attachTo("b", node.Request{ID: "w", TAP: true, NoResolver: true, Addresses: vm.Addresses, AllowFrom: mustParse(r.t, "none")})
}

func exposeHost(r *stepRig, _ node.Request) func(context.Context) error {
	_, err := r.nodes["a"].Parts().Networks.Create(r.t.Context(), network.Network{Name: "lab"})
	require.NoError(r.t, err)

	return func(ctx context.Context) error {
		_, err := r.nodes["b"].ExposeNetwork(ctx, "lab")
		return err
	}
}

func createEndpoint(r *stepRig, _ node.Request) func(context.Context) error {
	r.Host("b").AddNetNS("w")
	e := nodeext.Endpoint{ID: "w", Port: "vethwlw", Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}}

	return func(ctx context.Context) error {
		unlock, err := r.endpoints.Lock(ctx, e.ID)
		require.NoError(r.t, err)
		defer unlock()

		_, err = r.endpoints.Create(ctx, e)
		return err
	}
}

func applyBackup(r *stepRig, kind node.Request) func(context.Context) error {
	r.attach("b", kind)
	saved := r.export("b")
	require.NoError(r.t, r.nodes["b"].Detach(r.t.Context(), "w"))

	return func(ctx context.Context) error {
		results, err := r.nodes["b"].Apply(ctx, saved, backup.Options{})
		if strings.Contains(fmt.Sprint(results), errStep.Error()) {
			return errStep
		}
		return err
	}
}

func (r *stepRig) failEachStep(request func(context.Context) error, restart bool) {
	const settleTime = 500 * time.Millisecond // all steps together must fit into a grace period

	time.Sleep(settleTime)
	before := r.clusterState()

	for steps := 0; ; steps++ {
		r.allow(steps)
		err := request(r.t.Context())
		step := r.allow(-1)
		time.Sleep(settleTime)

		if step == "" {
			require.NoError(r.t, err)
			require.NotZero(r.t, steps)
			require.NotEqual(r.t, before, r.clusterState())
			return
		}

		// Cancelling is done when the device is gone. Only an invisible record is left to delete.
		if _, known := r.nodes["b"].Workload("w"); !known && strings.HasSuffix(r.t.Name(), "/cancel") {
			return
		}

		require.ErrorIs(r.t, err, errStep, step)
		require.Equal(r.t, before, r.clusterState(), step)

		if restart {
			r.Host("b").Crash()
			r.start("b")
			time.Sleep(8 * time.Second) // less than a grace period
			require.Equal(r.t, before, r.clusterState(), "%s, and a restart", step)
		}
	}
}

// TestEveryStepOfADepartureCanFail is like TestEveryStepCanFail for the changes that another host causes.
// The host keeps trying, so the change completes by itself.
func TestEveryStepOfADepartureCanFail(t *testing.T) {
	for name, held := range map[string]bool{"held": true, "idle": false} {
		t.Run(name, func(t *testing.T) {
			withStepRig(t, func(r *stepRig) {
				r.attach("b", workloadKinds(r.t)["movable guest"])
				r.hold("b", held)
				before := r.state("b")

				r.allow(0)
				r.attach("a", node.Request{ID: "w", TAP: true, Force: true})
				steps := 0
				for ; slices.Contains(r.hostsOf("w"), "b"); steps++ {
					require.Equal(r.t, before, r.state("b"))
					r.allow(steps + 1)
					time.Sleep(10 * time.Second)
				}
				require.Greater(r.t, steps, 1)
			})
		})
	}
}

// Removing a device takes a real kernel tens of milliseconds, and the services must not wait for that.
func TestBackendIsWithdrawnBeforeItsDevice(t *testing.T) {
	withStepRig(t, func(r *stepRig) {
		backends := func() []netip.Addr {
			time.Sleep(time.Second)
			return slices.Concat(slices.Collect(maps.Values(r.Host("a").Services("client")))...)
		}

		w := r.attach("b", workloadKinds(r.t)["container"])
		addr := addrsOf(w)[0]
		require.Contains(r.t, backends(), addr)

		var remaining []netip.Addr
		r.mu.Lock()
		r.beforeDetach = func() { remaining = backends() }
		r.mu.Unlock()

		require.NoError(r.t, r.nodes["b"].Detach(r.t.Context(), "w"))
		require.NotEmpty(r.t, remaining, "the other backend")
		require.NotContains(r.t, remaining, addr)
	})
}
