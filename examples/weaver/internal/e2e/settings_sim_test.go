package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
)

// A simulatedDaemon is the daemon's core on a simulated host.
type simulatedDaemon struct {
	*nodetest.Host
	t         *testing.T
	name, dir string
	flags     []string
	core      *core.Services
}

// start stops the daemon, and starts it with a command line.
func (d *simulatedDaemon) start(args []string) error {
	if d.core != nil {
		_ = d.core.Close() // the daemon may have failed
	}
	var c launch.Config
	set := &userinput.FlagSet{FlagSet: pflag.NewFlagSet("launch", pflag.ContinueOnError)}
	c.AddFlags(set)
	require.NoError(d.t, set.Parse(args))
	require.NoError(d.t, set.Read())
	c.Peers, c.Log = set.Args(), nil
	if c.Resume {
		c.Peers = nil
	}
	config, err := c.Config.WithDefaults()
	require.NoError(d.t, err)
	keys := security.New(c.Security, func() bool { return c.Kubernetes.Cluster != nil })
	d.core, err = core.Open(d.t.Context(), config, d.Join, core.Bind(keys, func(daemon core.Daemon) error { return keys.Init(daemon) }))
	return err
}

func (d *simulatedDaemon) attach(id, network string) (node.Workload, error) {
	d.AddNetNS(id)
	ctx, cancel := context.WithTimeout(d.t.Context(), time.Minute)
	defer cancel()
	return d.core.Node.Attach(ctx, node.Request{ID: id, NetNS: id, Network: network, Names: []string{id}})
}

// problems returns all problems and warnings, including the problems that have no code.
func (d *simulatedDaemon) problems() []problem.Problem {
	st := d.core.Node.Status()
	for _, text := range slices.Concat(st.Problems, st.Warnings) {
		st.ProblemDetails = append(st.ProblemDetails, problem.Problem{Text: text})
	}
	return st.ProblemDetails
}

// simulateCluster starts the hosts a, b and c. Each has a workload web-HOST in the default network, and a workload
// db-HOST in the network shop.
func simulateCluster(t *testing.T, flags string) (hosts []*simulatedDaemon, workloads map[string]node.Workload) {
	underlay, names := nodetest.NewNetwork(t, time.Millisecond), []string{"a", "b", "c"}
	for i, name := range names {
		d := &simulatedDaemon{Host: underlay.Host(name), t: t, name: name, dir: t.TempDir()}
		d.flags = strings.Fields(fmt.Sprintf("--name=02::%d --nickname=%s --db-prefix=%s/ --password=%s --expose %s", i+1, name, d.dir, randomPassword, flags))
		d.flags, hosts = append(d.flags, slices.Delete(slices.Clone(names), i, i+1)...), append(hosts, d)
		t.Cleanup(func() {
			if d.core != nil {
				_ = d.core.Close() // the test has checked the problems
			}
		})
	}
	for _, d := range hosts {
		require.NoError(t, d.start(d.flags))
	}
	time.Sleep(10 * time.Second)
	_, err := hosts[0].core.Networks.Create(t.Context(), network.Network{Name: "shop"})
	require.NoError(t, err)
	workloads = map[string]node.Workload{}
	for _, d := range hosts {
		for id, network := range map[string]string{"web-" + d.name: "", "db-" + d.name: "shop"} {
			workloads[id], err = d.attach(id, network)
			require.NoError(t, err)
		}
	}
	time.Sleep(10 * time.Second)
	return hosts, workloads
}

func (c settingChange) simulate(t *testing.T) {
	hosts, workloads := simulateCluster(t, c.before)
	a, b := hosts[0], hosts[1]
	interfaces := slices.Concat(b.Interfaces("web-b"), b.Interfaces("db-b"))
	err := b.start(c.flags(b.flags, b.dir))
	if c.refused != "" {
		require.Regexp(t, c.refused, err)
		require.Regexp(t, c.refused, b.start(c.flags(b.flags, b.dir)), "a service manager tries again")
		err = b.start(b.flags)
	}
	require.NoError(t, err)
	time.Sleep(time.Minute)

	require.Equal(t, interfaces, slices.Concat(b.Interfaces("web-b"), b.Interfaces("db-b")))
	member, _ := b.core.Node.Workload("db-b")
	require.Equal(t, "shop", member.Network)
	require.Empty(t, b.Resolve(member, "web-a"), "the member sees the default network")
	router := b.core.Router.Status()
	require.Equal(t, c.cutOff, len(router.Connections) == 0, "%+v", router.Targets)
	for _, conn := range router.Connections {
		require.True(t, conn.Security == mesh.SecurityPAKE || c.code == problem.ProtectionReduced)
	}
	if c.says != "" {
		require.True(t, c.reportedIn(b.problems()), b.problems())
		require.Equal(t, c.peers != "", settingChange{code: problem.SettingMismatch, says: c.peers}.reportedIn(a.problems()), a.problems())
	} else {
		for _, d := range hosts {
			require.Empty(t, d.problems(), d.name)
		}
		require.Contains(t, b.Resolve(member, "db-a"), workloads["db-a"].Addresses[0].Addr())
		require.Contains(t, a.Resolve(workloads["db-a"], "db-b"), member.Addresses[0].Addr())
	}
	requireUniqueAddresses(t, hosts, c.says == "")
}

// requireUniqueAddresses attaches further workloads, which may fail unless the cluster is healthy. No address may
// then be in use twice.
func requireUniqueAddresses(t *testing.T, hosts []*simulatedDaemon, healthy bool) {
	users := map[netip.Addr]string{}
	for _, d := range hosts {
		for i, network := range []string{"", "", "shop", "shop"} {
			if _, err := d.attach(fmt.Sprint("new", i), network); healthy {
				require.NoError(t, err)
			}
		}
		for _, w := range slices.Concat(d.core.Node.Workloads(), d.core.Node.HostInterfaces()) {
			for _, addr := range w.Addresses {
				require.Empty(t, users[addr.Addr()], "%s on %s has the address %s too", w.ID, d.name, addr)
				users[addr.Addr()] = w.ID + " on " + d.name
			}
		}
	}
}

// TestSettingWarningsEnd checks that each remedy clears its warning.
func TestSettingWarningsEnd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hosts, _ := simulateCluster(t, "--spoof-guard")
		b := hosts[1]
		subjects := func() (list []string) {
			time.Sleep(time.Minute)
			for _, p := range b.core.Node.Status().ProblemDetails {
				list = append(list, string(p.Code)+" "+p.Subject)
			}
			return list
		}
		changed := settingChange{after: "-spoof-guard --dns-domain=example.org --name=02::99"}.flags(b.flags, "")
		require.NoError(t, b.start(changed))
		require.Subset(t, subjects(), []string{"protection-reduced spoof guard", "setting-changed DNS domain", "setting-changed peer name", "setting-mismatch DNS domain"})

		for id, network := range map[string]string{"web-b": "", "db-b": "shop"} {
			b.RemoveNetNS(id)
			_, err := b.attach(id, network)
			require.NoError(t, err)
		}
		_, err := b.core.TakeOver(t.Context(), "02:00:00:00:00:02(b)")
		require.NoError(t, err)
		require.Equal(t, []string{"protection-reduced spoof guard", "setting-mismatch DNS domain"}, subjects())

		for _, d := range []*simulatedDaemon{hosts[0], hosts[2]} {
			require.NoError(t, d.start(append(d.flags, "--dns-domain=example.org")))
		}
		require.NoError(t, b.start(changed))
		require.Empty(t, subjects())
	})
}

// TestLoneHostChangesSettings checks that a host without peers can change its range while a workload runs, and can
// drop a password that its only peer has refused.
func TestLoneHostChangesSettings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		underlay := nodetest.NewNetwork(t, time.Millisecond)
		a, b := &simulatedDaemon{Host: underlay.Host("a"), t: t}, &simulatedDaemon{Host: underlay.Host("b"), t: t}
		files := "--db-prefix=" + t.TempDir()
		require.NoError(t, a.start([]string{files}))
		_, err := a.attach("web", "")
		require.NoError(t, err)
		require.NoError(t, a.start([]string{files, "--ipalloc-range=10.64.0.0/12"}))
		moved := settingChange{code: problem.SettingChanged, says: "address range changed from 10.32.0.0/12 to 10.64.0.0/12: web "}
		require.True(t, moved.reportedIn(a.problems()), a.problems())

		flags := []string{"--db-prefix=" + t.TempDir(), "--ipalloc-range=10.64.0.0/12", "a"}
		require.NoError(t, b.start(append(flags, "--password=secret")))
		require.ErrorIs(t, b.core.Node.Wait(t.Context()), mesh.ErrPassword)
		require.NoError(t, b.start(flags))
	})
}
