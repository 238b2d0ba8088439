package e2e

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/diagnosis"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestCutOffHostIsShownAsUnreachable checks what each command says about a host whose cable is cut while
// its TCP connection is still open.
func TestCutOffHostIsShownAsUnreachable(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	l := labtest.New(t)
	sw, err := l.Switch("lan")
	require.NoError(t, err)
	a, b := addHost(t, l, "10.99.0.1"), addHost(t, l, "10.99.0.2")
	var cable *lab.Link
	for i, h := range []*host{a, b} {
		cable = join(t, sw, h)
		h.start("--mode", "bridge", "--nickname", string(rune('a'+i)), "--name", "0a:00:00:00:00:0"+string(rune('1'+i)), "10.99.0.1")
	}
	shows := func(text string, args ...string) func() bool {
		return func() bool {
			out, _, _ := a.weaver(args...)
			return strings.Contains(out, text)
		}
	}
	waitFor(t, shows(" established ", "status", "connections"))
	require.NoError(t, cable.Cut())

	waitFor(t, shows("unreachable: sleeve2: no answer from 10.99.0.2:6783", "status", "connections"))
	waitFor(t, shows("1 unreachable", "status"))
	waitFor(t, shows("unreachable", "top", "--interval", "1s"))
	require.Regexp(t, `weaver_path_state\{host="b",.*state="unreachable",via=""\} 1`, get(t, a.socket(), "/metrics"))
	require.Contains(t, a.checked(), "b is unreachable")
	var neighbours []diagnosis.Neighbour
	require.NoError(t, a.client().Call(t.Context(), "GET", "/neighbours", nil, &neighbours))
	require.Equal(t, []diagnosis.Neighbour{{Host: "b", Silent: "cannot report: its daemon is unreachable"}}, neighbours)
	a.requireStreamed("/events?after=0", "link to b is down: unreachable: sleeve2: no answer")
	a.requireStreamed("/topology", `"detour":"unreachable"`)

	require.NoError(t, cable.Heal())
	waitFor(t, shows(" established ", "status", "connections"))
	a.requireStreamed("/topology", `"nickname":"b","overlay":"sleeve2","works":true`)
}

// requireStreamed waits for a line that contains text in a stream of the API. The watch command reads
// /events, and the topology page reads both /events and /topology.
func (h *host) requireStreamed(path, text string) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), waitAtMost)
	defer cancel()
	found := errors.New("found")
	var lines strings.Builder
	err := h.client().Stream(ctx, path, func(line []byte) error {
		if lines.Write(line); strings.Contains(string(line), text) {
			return found
		}
		return nil
	})
	require.ErrorIs(h.t, err, found, "%s does not contain %s:\n%s", path, text, &lines)
}
