package nodetest_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) {
	// A stopped node survives two collections, because the runtime refers to its sync.Pools. With the
	// Makefile's GOGC=400, these nodes would raise each goal above the last, up to several gigabytes.
	debug.SetGCPercent(100)

	labtest.MainIsolated(m)
}

func TestConformanceOfKernel(t *testing.T) {
	labtest.Require(t)
	for name, test := range conformance {
		t.Run(name, func(t *testing.T) {
			if name != "attach" && name != "restart" {
				labtest.Heavy(t)
			}
			if name == "TAP" || name == "TAP options" {
				labtest.RequireTAP(t)
			}
			runConformance(t, newKernel(t), test)
			exists, err := device.Exists("weave")
			require.True(t, err == nil && !exists, "Reset removes the bridge")
		})
	}
}

// kernel is the network namespace of the test process.
type kernel struct {
	t      *testing.T
	names  string               // a directory like /run/netns, with symbolic links
	spaces map[string]*lab.Host // by name
}

func newKernel(t *testing.T) *kernel { return &kernel{t, t.TempDir(), map[string]*lab.Host{}} }

func (k *kernel) Join(ctx context.Context, c node.Config) (*node.Node, error) {
	return node.Join(ctx, c)
}
func (k *kernel) Reset(ctx context.Context, c node.Config) error { return node.Reset(ctx, c) }

func (k *kernel) netNS(name string) (string, func()) {
	l := labtest.New(k.t)
	ns, err := l.Host(name)
	require.NoError(k.t, err)
	path := filepath.Join(k.names, name)
	require.NoError(k.t, os.Symlink(ns.Path(), path))
	k.spaces[name] = ns
	return path, func() { require.NoError(k.t, errors.Join(os.Remove(path), l.Close())) }
}

func (k *kernel) rename(name string) {
	process := k.spaces[name].Command(k.t.Context(), "sleep", "600") // its path in /proc leads to the namespace
	require.NoError(k.t, process.Start())
	require.NoError(k.t, os.Remove(filepath.Join(k.names, name)))
}

func (k *kernel) state(w node.Workload) string { return hostState(k.t) + namespaceState(k.t, w.NetNS) }

func (k *kernel) rules(w node.Workload) string {
	return ruleset(k.t, w.NetNS) + routingRules(k.t, w.NetNS)
}

func (k *kernel) closed(w node.Workload) bool {
	return strings.Contains(routingRules(k.t, w.NetNS), "unreachable")
}

func (k *kernel) addresses(w node.Workload) (list []netip.Prefix) {
	_ = namespace.Do(w.NetNS, func() error { // the interface may be gone
		v4, _ := device.Addresses(w.Interface)
		v6, _ := device.Addresses6(w.Interface)
		list = slices.DeleteFunc(append(v4, v6...), func(p netip.Prefix) bool { return p.Addr().IsLinkLocalUnicast() })
		return nil
	})
	return list
}

func dialFrom(w node.Workload, network string, to netip.AddrPort) (conn net.Conn, err error) {
	err = namespace.Do(w.NetNS, func() (err error) {
		conn, err = net.DialTimeout(network, to.String(), 5*time.Second)
		return err
	})
	return conn, err
}

func (k *kernel) Resolve(w node.Workload, name string) []netip.Addr {
	return resolveAt(k.t, w, strings.TrimSuffix(name, "."+w.Domain)+"."+w.Domain+".")
}

// resolveAt returns the sorted addresses that a workload's resolver has for a full name.
func resolveAt(t *testing.T, w node.Workload, name string) []netip.Addr {
	r := net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) {
		return dialFrom(w, network, netip.AddrPortFrom(w.Resolver, 53))
	}}
	addrs, err := r.LookupNetIP(t.Context(), "ip", name)
	if failed, ok := err.(*net.DNSError); err != nil && !(ok && failed.IsNotFound) {
		t.Errorf("resolve %s from %s: %v", name, w.ID, err)
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}

func (k *kernel) reaches(client node.Workload, virtual netip.Addr, backend node.Workload) bool {
	var l net.Listener
	require.NoError(k.t, namespace.Do(backend.NetNS, func() (err error) {
		l, err = net.Listen("tcp4", ":80")
		return err
	}))
	defer l.Close()
	for range 20 { // each connection picks a backend at random, and the other backends refuse it
		if conn, err := dialFrom(client, "tcp4", netip.AddrPortFrom(virtual, 80)); err == nil {
			return conn.Close() == nil
		}
	}
	return false
}
