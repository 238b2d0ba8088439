package docker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
)

// startContainer makes the calls of a start that concern addresses. The container's ID is its name.
func startContainer(t *testing.T, n *network, name string, subnet netip.Prefix, named bool) netip.Addr {
	t.Helper()
	told := ""
	if named {
		told = name
	}
	addr, err := n.Allocate(t.Context(), told, subnet, subnet)
	require.NoError(t, err)
	n.leases.running(container.InspectResponse{ID: name, Name: "/" + name}, []netip.Prefix{netip.PrefixFrom(addr, subnet.Bits())})
	return addr
}

// TestAddressesAreNotSwapped stops ten containers, restarts the daemon, and starts the containers in another order.
func TestAddressesAreNotSwapped(t *testing.T) {
	subnet := netip.MustParsePrefix("10.32.5.0/27")
	for _, named := range []bool{true, false} {
		host, c, random := daemontest.NewHost(t), core.Config{DBPrefix: t.TempDir()}, rand.New(rand.NewPCG(1, 2))
		previous := map[string]netip.Addr{}
		for range 5 { // the subnet has 30 addresses, so they have to be reused
			host.Crash()
			n, current := newNetwork(newServices(t, host, c)), map[string]netip.Addr{}
			for _, i := range random.Perm(10) {
				name := fmt.Sprint("c", i)
				current[name] = startContainer(t, n, name, subnet, named)
				for other, addr := range previous {
					require.Equal(t, named && other == name, addr == current[name], "%s has %s; before, %s had %s", name, current[name], other, addr)
				}
			}
			for _, addr := range current {
				require.NoError(t, n.Free(t.Context(), addr))
			}
			previous = current
		}
	}
}

// TestJobsSpareStoppedContainer runs more short containers than the subnet has addresses.
func TestJobsSpareStoppedContainer(t *testing.T) {
	subnet, n := netip.MustParsePrefix("10.32.5.0/29"), newNetwork(newServices(t, daemontest.NewHost(t), core.Config{}))
	db := startContainer(t, n, "db", subnet, true)
	require.NoError(t, n.Free(t.Context(), db))
	var got []netip.Addr
	for i := range 10 {
		name := fmt.Sprint("job", i)
		got = append(got, startContainer(t, n, name, subnet, true))
		require.NoError(t, n.Free(t.Context(), got[i]))
		n.ContainerRemoved(name)
	}
	require.NotContains(t, got, db)
	require.Equal(t, got[:5], got[5:], "the least recently used address comes first")
	require.Len(t, slices.Compact(got), 10)
	require.Equal(t, db, startContainer(t, n, "db", subnet, true))
}

// TestAddressInGracePeriod restarts a container that has stopped without the driver's knowledge.
func TestAddressInGracePeriod(t *testing.T) {
	host, subnet := daemontest.NewHost(t), netip.MustParsePrefix("10.32.0.0/16")
	n, addr := newNetwork(newServices(t, host, core.Config{})), netip.MustParsePrefix("10.32.0.9/16")
	exitedEndpoint(t, host, n.core.(core.Daemon), addr)
	n.leases.granted(addr, "db")
	require.Equal(t, addr.Addr(), startContainer(t, n, "db", subnet, true))
	require.NotEqual(t, addr.Addr(), startContainer(t, n, "db", subnet, true), "Docker has not released the address")
}

// TestPolicyOfStoppedContainer gives a stopped container a restart policy. If its lease did not show the policy, the
// container could be mistaken for another container when Docker restarts.
func TestPolicyOfStoppedContainer(t *testing.T) {
	subnet := netip.MustParsePrefix("10.32.5.0/29")
	n := newNetwork(newServices(t, daemontest.NewHost(t), core.Config{DBPrefix: t.TempDir()}))
	startContainer(t, n, "web", subnet, true)
	startContainer(t, n, "job", subnet, true)
	want := n.leases.in(subnet)
	want[0].Restarts = true

	always := &container.HostConfig{RestartPolicy: container.RestartPolicy{Name: container.RestartPolicyAlways}}
	n.StoppedContainerChanged(container.InspectResponse{ID: "web", Name: "/renamed", HostConfig: always})
	require.Equal(t, want, loadLeases(n.core, n.core.Log()).in(subnet))
}

func TestLeasesAreBounded(t *testing.T) {
	ls := newNetwork(newServices(t, daemontest.NewHost(t), core.Config{})).leases
	addr := netip.MustParseAddr("10.32.0.1")
	ls.running(container.InspectResponse{ID: "1", Name: "/db"}, []netip.Prefix{netip.PrefixFrom(addr, 12)})
	for i := range maxEndedLeases + 10 {
		addr = addr.Next()
		ls.granted(netip.PrefixFrom(addr, 12), fmt.Sprint(i))
	}
	require.Len(t, ls.list, maxEndedLeases+1)
	require.Equal(t, "db", ls.list[0].Name, "the container still exists")
	require.Equal(t, "10", ls.list[1].Name)
}

func TestSoleLocked(t *testing.T) {
	const locked = time.Hour
	for _, c := range []struct {
		delays map[string]time.Duration
		want   string
	}{
		{map[string]time.Duration{"db": locked}, "db"},
		{map[string]time.Duration{"db": locked, "slow": quietTime * 3 / 4, "slower": quietTime * 3 / 2}, "db"},
		{map[string]time.Duration{"db": locked, "web": locked, "idle": 0}, ""},
		{map[string]time.Duration{"idle": 0}, ""}, // a running container is being connected
	} {
		synctest.Test(t, func(t *testing.T) {
			var names []string
			for name := range c.delays {
				names = append(names, name)
			}
			require.Equal(t, c.want, soleLocked(t.Context(), names, func(ctx context.Context, name string) {
				select {
				case <-time.After(c.delays[name]):
				case <-ctx.Done():
				}
			}))
		})
	}
}
