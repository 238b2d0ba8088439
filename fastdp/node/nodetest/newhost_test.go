package nodetest_test

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
)

// In these tests, a sandbox without any access is parked on the host a, and a new host is asked to start it.

// parkSandbox parks the sandbox, and cuts some hosts off before they start.
func (c *cluster) parkSandbox(newHosts ...string) node.Workload {
	job := c.attach("a", node.Request{ID: "job", Movable: true, AllowTo: mustParse(c.t, "none")})
	require.NoError(c.t, c.nodes["a"].Unplug(c.t.Context(), "job"))

	c.cutOff(newHosts...)
	return job
}

// cutOff creates hosts that cannot reach the cluster.
func (c *cluster) cutOff(newHosts ...string) {
	for _, host := range newHosts {
		c.Host(host).AddNetNS("job")
		for _, peer := range []string{"a", "b", "c"} {
			c.Cut(host, peer)
		}
	}
}

// startSandbox makes a request that does not mention the sandbox's list. The host reaches a peer 8 seconds later.
func (c *cluster) startSandbox(host, peer string) (node.Workload, error) {
	time.AfterFunc(8*time.Second, func() { c.Heal(host, peer) })

	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Minute)
	defer cancel()
	return c.nodes[host].Attach(ctx, node.Request{NetNS: "job"})
}

// joinTwoNewHosts starts two hosts that reach only each other.
func (c *cluster) joinTwoNewHosts() {
	for _, host := range []string{"n1", "n2"} {
		n, err := c.Host(host).Join(c.t.Context(), node.Config{Password: "secret", Peers: []string{"a", "b", "c", "n1", "n2"}})
		require.NoError(c.t, err)
		c.nodes[host] = n
	}
	time.Sleep(20 * time.Second)
}

// killDuring kills a host while a request waits for an address.
func (c *cluster) killDuring(host string, r node.Request) {
	n := c.nodes[host]
	go func() { _, _ = n.Attach(c.t.Context(), r) }()
	time.Sleep(time.Second)
	c.Host(host).Kill()
}

func (c *cluster) attachWithoutAllocator(host string) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()

	// This request needs no allocator, which would wait too.
	outside := []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}
	_, err := c.nodes[host].Attach(ctx, node.Request{NetNS: "job", Addresses: outside})
	return err
}

func (c *cluster) requireWaitsForPeers(host string) {
	err := c.attachWithoutAllocator(host)
	require.ErrorContains(c.t, err, "never reached its peers")
	require.ErrorIs(c.t, err, ipam.ErrNoRing)
}

// requireWorksAlone crashes all hosts, and then attaches a new workload on the only host that returns.
func (c *cluster) requireWorksAlone(host string) {
	for name := range c.nodes {
		c.Host(name).Crash()
	}

	c.join(host)
	c.attach(host, node.Request{ID: "job", Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}})
}

func TestNewHostWaitsBeforeItTakesAnID(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		job := c.parkSandbox("new")
		c.join("new")
		c.requireWaitsForPeers("new")

		// A container runtime's request does not wait, and leaves a record.
		c.Host("new").AddNetNS("other")
		c.killDuring("new", node.Request{ID: strings.Repeat("ab", 32), NetNS: "other"})
		c.join("new")
		c.requireWaitsForPeers("new")

		resumed, err := c.startSandbox("new", "a")
		require.NoError(t, err)
		require.Equal(t, job.Addresses, resumed.Addresses)
		require.Equal(t, job.AllowTo, resumed.AllowTo)
	})
}

// TestNewHostsDoNotInformEachOther repeats its story, because the ring overtakes the records only sometimes.
func TestNewHostsDoNotInformEachOther(t *testing.T) {
	labtest.Heavy(t)
	for range 6 {
		inCluster(t, func(t *testing.T, c *cluster) {
			c.parkSandbox("n1", "n2")
			c.joinTwoNewHosts()

			_, err := c.startSandbox("n1", "b")
			require.ErrorIs(t, err, node.ErrElsewhere)
			require.NotNil(t, c.attach("n1", node.Request{ID: "job"}).AllowTo)
		})
	}
}

func TestKilledRequestHidesNoWorkload(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.parkSandbox("n1", "n2")
		c.joinTwoNewHosts()
		c.killDuring("n1", node.Request{NetNS: "job"})

		c.Heal("n1", "a")
		c.join("n1")
		time.Sleep(5 * time.Second)
		require.NotNil(t, c.attach("n1", node.Request{ID: "job"}).AllowTo)
	})
}

func TestHostThatHasMetItsPeersWorksAlone(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("b", node.Request{ID: "first"})
		c.Host("d").AddNetNS("job")
		c.join("d")
		time.Sleep(6 * time.Second) // after a late ring, the host allows five seconds for the records

		c.requireWorksAlone("d")
	})
}

// This host synchronizes its records long before it gets the ring, and never allocates an address for a workload.
func TestIdleLatecomerWorksAlone(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("b", node.Request{ID: "first"})
		c.cutOff("n1", "n2")
		c.joinTwoNewHosts()

		c.Heal("n1", "a")
		time.Sleep(2 * time.Minute)

		c.requireWorksAlone("n1")
	})
}

// A silent owner remains a member until its connection times out, but its records may not have arrived.
func TestBriefContactDoesNotInform(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("b", node.Request{ID: "first"})
		c.cutOff("n1", "n2")
		c.joinTwoNewHosts()

		c.Heal("n1", "b")
		hasRing := func() bool { return len(c.nodes["n1"].Parts().IPAM.Status().Entries) > 0 }
		require.Eventually(t, hasRing, 5*time.Minute, 100*time.Millisecond)
		c.Cut("n1", "b")
		time.Sleep(2 * time.Minute)

		c.Host("n2").Crash()
		c.Host("n1").Crash()
		c.join("n1")
		require.ErrorContains(t, c.attachWithoutAllocator("n1"), "never reached its peers")
	})
}
