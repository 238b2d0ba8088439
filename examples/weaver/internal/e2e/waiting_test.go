package e2e

import (
	"context"
	"net/netip"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestAttachSaysWhatItWaitsFor sends requests that must wait, each for a different reason.
func TestAttachSaysWhatItWaitsFor(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	subnet := netip.MustParsePrefix("10.32.0.0/30")
	for name, tt := range map[string]struct {
		flags   []string
		before  int // addresses in use
		request api.AttachRequest
		says    string
	}{
		"no free address": {
			[]string{"--ipalloc-range", "10.32.0.0/30"}, 2, api.AttachRequest{}, "subnet 10.32.0.0/30 is full",
		},
		"no free address in the subnet": {nil, 2, api.AttachRequest{Subnet: subnet}, "subnet 10.32.0.0/30 is full"},
		"no ring":                       {[]string{"--ipalloc-init", "consensus=3"}, 0, api.AttachRequest{}, "awaiting consensus (quorum: 2, known: 1)"},
		"peer is down":                  {[]string{"--ipalloc-init", "consensus=2", "127.0.0.1:1"}, 0, api.AttachRequest{}, "first addresses; not connected to 127.0.0.1:1"},
		"unknown ID": {
			[]string{"--ipalloc-init", "consensus", "127.0.0.1:1"}, 0, api.AttachRequest{ID: "job"}, "the same ID; not connected to 127.0.0.1:1",
		},
		"no ring for a claim": {
			[]string{"--ipalloc-init", "observer"}, 0, api.AttachRequest{Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.5/12")}}, "no address ring",
		},
		"no address of the host": {
			[]string{"--expose", "--ipalloc-default-subnet", "10.32.0.0/30"}, 2,
			api.AttachRequest{Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.7.5/12")}, DefaultRoute: true}, "the host's own overlay address",
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newServer(t)
			daemon := h.start()
			for i := range tt.before {
				h.attach(api.AttachRequest{NetNS: h.container("c" + string(rune('1'+i))).Path(), Subnet: subnet})
			}
			end(t, daemon, syscall.SIGTERM)
			h.start(tt.flags...)

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var reasons []string
			client := h.client()
			client.Waiting = func(reason string) { reasons = append(reasons, reason); cancel() }
			tt.request.NetNS = h.container("waits").Path()
			_, err := client.Attach(ctx, tt.request)
			require.ErrorIs(t, err, context.Canceled)
			require.Len(t, reasons, 1)
			require.Contains(t, reasons[0], tt.says)
		})
	}
}
