package nodetest_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
)

// withDeniedHook returns a configuration whose node calls hook.
func withDeniedHook(hook func(allow.Denial)) node.Config {
	return node.Config{Setup: func(n *node.Node) error {
		n.Hook(node.Hooks{Denied: hook})
		return nil
	}}
}

func TestDeniedNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var denials []allow.Denial
		s := newSandbox(t, withDeniedHook(func(d allow.Denial) { denials = append(denials, d) }))
		lookUp := func(name string) []allow.Denial {
			denials = nil
			s.hosts.Host("a").Resolve(s.Workload, name)
			synctest.Wait()
			return denials
		}
		require.Empty(t, lookUp("files.example"))
		s.restrict("index.example:443")
		for _, name := range []string{"index.example", "db", "db.weave.local", "db.weave.internal"} {
			require.Empty(t, lookUp(name), name)
		}
		require.Equal(t, []allow.Denial{{
			Name:       "files.example",
			Connection: allow.Connection{Source: s.Addresses[0].Addr(), Destination: s.Resolver, Protocol: allow.UDP, Port: 53},
			Decision:   allow.Decision{Denied: true, Workload: "job", Reason: "the allow-to list of job (index.example:443) has no rule for the name files.example"},
		}}, lookUp("Files.Example."))
		for name, want := range map[string]string{
			"\x1b[2J\n.example":  `\027\0912j\010.example`,
			"<b>$(id) ;.example": `\060b\062\036\040id\041\032\059.example`,
			`a\.b\\1.example`:    `a\046b\0921.example`,
			"\u202e.example":     `\226\128\174.example`,
		} {
			require.Equal(t, want, lookUp(name)[0].Name)
		}
	})
}

func TestDeniedNamesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		reported, blocked := 0, make(chan struct{})
		c := withDeniedHook(func(allow.Denial) {
			<-blocked
			reported++
		})
		c.Log = slog.New(slog.NewTextHandler(&log, nil))
		s := newSandbox(t, c)
		s.restrict("none")
		flood := func() { // for a second
			for i := range 2000 {
				require.True(t, s.screen(fmt.Sprintf("n%d.example.", i)).Denied)
				time.Sleep(time.Second / 2000)
			}
			synctest.Wait()
		}
		flood() // the blocked hook does not hold up the resolver
		close(blocked)
		flood()
		reported = 0
		flood()
		require.InDelta(t, 500, reported, 1)
		require.NoError(t, s.node.Close())
		require.Equal(t, 10, strings.Count(log.String(), `msg="name denied by access rules" container=job name=n`))
	})
}
