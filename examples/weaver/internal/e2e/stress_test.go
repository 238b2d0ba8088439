package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

var namespaces = flag.Int("namespaces", 48, "how many namespaces TestStress attaches and detaches")

const (
	atATime    = 16
	faultEvery = 6 // attachments
)

// until repeats a function that fails while a daemon is down or a device is missing.
func until(ctx context.Context, do func() error) error {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		err := do()
		if err == nil {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// faults are the faults injected on the host. Missing devices and rules are no error.
func (h *host) faults(restart func()) []func() {
	remove := func(name string) func() {
		return func() {
			_ = h.Do(func() error {
				link, err := netlink.LinkByName(name)
				if err != nil {
					return err
				}
				return netlink.LinkDel(link)
			})
		}
	}
	return []func(){
		restart, remove("weave"), remove("vethwe-tap"),
		func() {
			_ = h.Do(func() error {
				link, err := netlink.LinkByName("weave")
				if err != nil {
					return err
				}
				return removeAddresses(link)
			})
		},
		func() {
			h.nft(func(c *nftables.Conn) {
				c.FlushRuleset()
				dropForwarded(c)
			})
		},
	}
}

// TestStress attaches and detaches many containers concurrently, while the daemon is killed and its devices and rules are
// removed. After the last fault, the network must work again, and at the end nothing may be left.
// TestRecoveryTime in internal/kernel/repair limits the time of the repairs on the simulated clock.
func TestStress(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	h.args = append(h.args, "--mode", "bridge", "--expose", "--ipalloc-grace", "1s")
	h.nft(dropForwarded)
	devices, daemon := h.devices(), h.start()
	waitFor(t, func() bool { return len(h.report().Bridge.Firewall.Exposed) == 1 })
	before, mac := h.configured("weave"), h.bridgeMAC()
	faults := h.faults(func() {
		end(t, daemon, syscall.SIGKILL)
		daemon = h.start()
	})

	var containers []*lab.Namespace
	for i := range *namespaces {
		containers = append(containers, h.container(fmt.Sprint("c", i)))
	}
	stay := len(containers) - atATime // the last ones
	var attached atomic.Int32
	due := make(chan struct{}, len(containers))
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute+time.Duration(len(containers))*time.Second)
	defer cancel()
	workers, working := errgroup.WithContext(ctx)
	workers.SetLimit(atATime)
	go func() {
		defer close(due)
		for i, c := range containers {
			workers.Go(func() error {
				if err := h.attachUntil(working, c); err != nil {
					return err
				}
				if attached.Add(1)%faultEvery == 0 {
					due <- struct{}{}
				}
				if i >= stay {
					return nil
				}
				return h.detachUntil(working, c)
			})
		}
		_ = workers.Wait()
	}()
	for range due {
		faults[rand.IntN(len(faults))]()
	}
	require.NoError(t, workers.Wait())
	for _, fault := range faults {
		fault()
	}
	h.requireRecovery(containers[stay:], mac)
	for _, c := range containers[stay:] {
		require.NoError(t, h.detachUntil(ctx, c))
	}

	require.EventuallyWithT(t, func(c *assert.CollectT) { assert.Equal(c, before, h.configured("weave")) }, waitAtMost, 100*time.Millisecond)
	waitFor(t, func() bool { r := h.report(); return r.IPAM.ActiveIPs == 1 && len(r.Attachments) == 0 })
	for _, c := range containers {
		require.Equal(t, []string{"lo"}, interfaces(t, c), c.Name())
	}
	end(t, daemon, syscall.SIGTERM)
	h.reset()
	require.Equal(t, devices, h.devices())
}

func (h *host) attachUntil(ctx context.Context, c *lab.Namespace) error {
	return until(ctx, func() error {
		_, err := h.client().Attach(ctx, api.AttachRequest{NetNS: c.Path(), ID: c.Name(), Names: []string{c.Name()}})
		return err
	})
}

func (h *host) detachUntil(ctx context.Context, c *lab.Namespace) error {
	return until(ctx, func() error {
		err := h.client().Detach(ctx, api.DetachRequest{ID: c.Name()})
		if errors.Is(err, api.ErrNotAttached) { // the daemon was killed before it answered
			return nil
		}
		return err
	})
}

// bridgeMAC returns the MAC address of the bridge, or nil while the bridge is missing.
func (h *host) bridgeMAC() (mac net.HardwareAddr) {
	_ = h.Do(func() error {
		bridge, err := net.InterfaceByName("weave")
		if err == nil {
			mac = bridge.HardwareAddr
		}
		return err
	})
	return mac
}

// requireRecovery waits until each container reaches the next one and the host. The bridge must have
// its former MAC address by then, or the recovery would depend on the expiry of ARP entries.
func (h *host) requireRecovery(containers []*lab.Namespace, mac net.HardwareAddr) {
	ctx := testContext(h.t)
	addrs := map[string]netip.Addr{}
	require.NoError(h.t, until(ctx, func() error {
		r, err := h.client().Report(ctx)
		if err != nil || len(r.Bridge.Addresses) != 1 || len(r.Bridge.Faults)+len(r.Bridge.Missing) > 0 {
			return fmt.Errorf("%v: %+v", err, r.Bridge)
		}
		for _, att := range r.Attachments {
			addrs[att.ID] = att.Addresses[0].Addr()
		}
		addrs["host"] = r.Bridge.Addresses[0].Addr()
		return nil
	}))
	for i, c := range containers {
		next := containers[(i+1)%len(containers)]
		require.NoError(h.t, until(ctx, func() error { return reach(ctx, c, next, addrs[next.Name()]) }), c.Name())
		require.NoError(h.t, until(ctx, func() error { return reach(ctx, c, h.Namespace, addrs["host"]) }), c.Name())
		require.Equal(h.t, mac, h.bridgeMAC())
	}
}

// reach checks a TCP connection.
func reach(ctx context.Context, from, to *lab.Namespace, at netip.Addr) error {
	l, err := to.Listen("tcp4", netip.AddrPortFrom(at, 0).String())
	if err != nil {
		return err
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := from.DialContext(ctx, "tcp4", l.Addr().String())
	if err != nil {
		return err
	}
	return conn.Close()
}
