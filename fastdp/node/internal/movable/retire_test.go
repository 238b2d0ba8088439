package movable

import (
	"encoding/json"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// A retirement is a gateway on its holder, in a ring with one other host. The test plays that host.
type retirement struct {
	*Directory
	t       *testing.T
	addr    netip.Prefix
	release func()
}

const secondHost peer.Name = 2

func inRetirement(t *testing.T, test func(*testing.T, *retirement)) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := openWithPools(t, openStore(t))
		close(d.synced)

		addr, release, err := d.Gateway(t.Context(), "", firstAddr.Masked())
		require.NoError(t, err)
		test(t, &retirement{Directory: d, t: t, addr: addr, release: release})
	})
}

func (r *retirement) record() Record { return r.Get(gatewayID("", r.addr)) }

// review lets the holder take more steps than a retirement needs.
func (r *retirement) review() {
	ring := r.readRing()
	ring.entries = append(ring.entries, ipam.Entry{Token: "10.32.0.128", Peer: secondHost})
	for range 3 {
		require.NoError(r.t, r.reviewGateways(r.t.Context(), ring))
	}
}

func (r *retirement) hear(other report) {
	encoded, _ := json.Marshal(other)
	require.NoError(r.t, r.shared.Set(reportKey+secondHost.String(), encoded))
	r.review()
}

// begin completes the first phase.
func (r *retirement) begin() {
	r.release()
	r.hear(report{})
	require.True(r.t, r.record().retiring())
}

func (r *retirement) confirmation() report {
	return report{Retired: map[string]uint64{r.record().ID: r.record().Term}}
}

func TestRetirementNeedsEveryConfirmation(t *testing.T) {
	inRetirement(t, func(t *testing.T, r *retirement) {
		r.release()
		r.review()
		require.True(t, r.record().usableGateway(), "the other host has not reported")

		r.begin()
		outdated := r.confirmation()
		r.hear(report{Used: []netip.Addr{r.addr.Addr()}})
		require.True(t, r.record().usableGateway(), "a guest came before the mark")

		r.hear(outdated)
		require.True(t, r.record().retiring(), "the confirmation is for an earlier term")

		r.hear(r.confirmation())
		require.False(t, r.record().Live())
	})
}

func TestRetirementStopsWhenAHostDisappears(t *testing.T) {
	inRetirement(t, func(t *testing.T, r *retirement) {
		r.begin()
		require.NoError(t, r.shared.Delete(reportKey+secondHost.String()))
		r.review()
		require.True(t, r.record().usableGateway())
	})
}

func TestRequestInProgressKeepsItsGateway(t *testing.T) {
	inRetirement(t, func(t *testing.T, r *retirement) {
		r.hear(r.confirmation())
		require.True(t, r.record().usableGateway())
	})
}

func TestRecordOfAMovableWorkloadKeepsItsGateway(t *testing.T) {
	inRetirement(t, func(t *testing.T, r *retirement) {
		r.begin()

		vm := newRecord()
		vm.Addresses = []netip.Prefix{netip.MustParsePrefix("10.32.0.200/24")}
		vm.SharedGateway = r.addr
		r.Learn(encode(vm))

		r.hear(r.confirmation())
		require.True(t, r.record().usableGateway())
	})
}

func TestNewWorkloadAvoidsARetiringGateway(t *testing.T) {
	inRetirement(t, func(t *testing.T, r *retirement) {
		r.begin()
		confirmation := r.confirmation()

		addr, _, err := r.Gateway(t.Context(), "", firstAddr.Masked())
		require.NoError(t, err)
		require.True(t, r.Get(gatewayID("", addr)).usableGateway())

		r.hear(confirmation)
		require.True(t, r.Get(gatewayID("", addr)).usableGateway())
	})
}
