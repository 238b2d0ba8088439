package diagnosis

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/internal/events"
)

func TestOnlyChangedNamesAreRead(t *testing.T) {
	var s Service
	table, err := dns.New(dns.Config{OnName: s.NameChanged})
	require.NoError(t, err)
	register := func(name, owner, addr string) {
		require.NoError(t, table.Register(name+".weave.local", owner, netip.MustParseAddr(addr)))
	}
	for i := range 100 {
		register(fmt.Sprint("Web", i), fmt.Sprint(i), "10.32.0.1")
	}

	var read int
	recorder := events.NewRecorder(func() events.State {
		names := s.names.take(table)
		read = len(names)
		return events.State{Names: names}
	})
	look := func() (texts []string) {
		last := recorder.Last()
		recorder.Look()
		list, _ := recorder.After(last)
		for _, e := range list {
			texts = append(texts, e.Text)
		}
		return texts
	}
	require.Empty(t, look())
	require.Empty(t, look())
	require.Zero(t, read)

	register("db", "db", "10.32.0.2")
	register("web1", "replica", "10.32.0.3")
	register("web2", "sharer", "10.32.0.1")
	table.Unregister(dns.Match{Owner: "3"})
	register("brief", "brief", "10.32.0.4")
	table.Unregister(dns.Match{Owner: "brief"})
	require.Equal(t, []string{
		"db.weave.local. resolves to 10.32.0.2",
		"web1.weave.local. resolves to 10.32.0.1 10.32.0.3",
		"web3.weave.local. removed (was 10.32.0.1)",
	}, look())
	require.Equal(t, 5, read)

	register("web3", "3", "10.32.0.1")
	require.Equal(t, []string{"web3.weave.local. resolves to 10.32.0.1"}, look())
	require.Empty(t, look())
}
