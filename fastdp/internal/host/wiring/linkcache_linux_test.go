package wiring

import (
	"fmt"
	"log/slog"
	"os/exec"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestLinkCache checks that the cache equals a fresh listing immediately after each kind of change,
// and that it reports the devices that have changed.
func TestLinkCache(t *testing.T) {
	ip := labtest.RequireTool(t, "ip", "iproute2")
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	container, err := host.Container("container")
	require.NoError(t, err)
	var flood []string // more notifications than the socket holds
	for i := range 500 {
		flood = append(flood, fmt.Sprint("link set br0 mtu ", 1000+i))
	}
	require.NoError(t, host.Do(func() error {
		changed := map[string]bool{}
		cache := LinkCache{changed: func(name string) { changed[name] = true }}
		cache.Start(slog.New(slog.DiscardHandler))
		defer cache.Stop()
		var before Links
		for _, commands := range []string{
			"link add br0 type bridge",
			"link add v1 type veth peer name v2",
			"link set v1 master br0",
			"link set v1 name v3\nlink set v2 name v1\nlink set v3 name v2", // swaps the names
			"link set v1 netns " + container.Path(),
			strings.Join(flood, "\n") + "\nlink add br1 type bridge",
			"link del br0",
			"link del v2",
		} {
			cmd := exec.Command(ip, "-batch", "-")
			cmd.Stdin = strings.NewReader(commands + "\n")
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
			want, err := ReadLinks()
			require.NoError(t, err)
			clear(changed)
			got, err := cache.All()
			require.NoError(t, err)
			require.Equal(t, want, got, "after %.40s", commands)
			for _, links := range []Links{before, want} {
				for name := range links.ByName {
					require.True(t, changed[name] || reflect.DeepEqual(before.ByName[name], want.ByName[name]), "%s after %.40s", name, commands)
				}
			}
			before = want
		}
		require.False(t, changed["br1"], "an unchanged device is not read again")
		some, err := cache.some("br1", "missing")
		require.NoError(t, err)
		require.Equal(t, map[string]device.Link{"br1": before.ByName["br1"]}, some.ByName)

		// The kernel does not announce the alias of a device that is down.
		require.NoError(t, exec.Command(ip, "link", "set", "br1", "alias", "new").Run())
		cache.read = cache.read.Add(-maxCacheAge)
		clear(changed)
		all, err := cache.All()
		require.NoError(t, err)
		require.Equal(t, "new", all.ByName["br1"].Alias)
		require.Equal(t, map[string]bool{"br1": true}, changed, "an old cache reports only the differences")
		return nil
	}))
}
