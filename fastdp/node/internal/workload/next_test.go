package workload

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
)

var addr = []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}

func sandbox(phase Phase) Record {
	return Record{
		ID:       "vm",
		Phase:    phase,
		Identity: Identity{TAP: true, MAC: "02:00:00:00:00:01", Addresses: addr, AllowTo: &allow.List{}},
		Device:   Device{Port: "port", MTU: 1376},
		Lifetime: Lifetime{Keep: true, Born: 1},
	}
}

// intents returns an intent of each type that can change a phase. None of them mentions a list.
func intents() map[string]Intent {
	request := Request{ID: "vm", Identity: Identity{TAP: true}, Device: Device{Port: "port"}, Resume: true}
	forced := request
	forced.Force = true
	incoming := request
	incoming.Incoming = true
	vm := sandbox(Running)
	source := Source{Identity: vm.Identity, Lifetime: vm.Lifetime}

	return map[string]Intent{
		"resume":  Attach{Request: request},
		"move":    Attach{Request: request, Source: &source},
		"force":   Attach{Request: forced, Source: &source},
		"prepare": Attach{Request: incoming, Source: &source},
		"restore": Restore{Source: source},
		"arrive":  Arrive{},
		"depart":  Depart{Held: true},
		"unplug":  Unplug{},
		"delete":  Delete{},
		"lose":    Observe{},
		"find":    Observe{Present: true},
	}
}

func TestPhases(t *testing.T) {
	// A dash is a refusal. The requests for a workload on another host apply only where there is none.
	const table = `
		           absent     running    unplugged  incoming  closed     departed
		resume     -          running    running    incoming  -          -
		move       running    .          .          .         -          running
		force      running    .          .          .         running    running
		prepare    incoming   .          .          .         -          incoming
		restore    unplugged  -          -          -         unplugged  unplugged
		arrive     absent     running    unplugged  running   closed     departed
		depart     .          closed     departed   closed    closed     departed
		unplug     -          unplugged  unplugged  departed  departed   departed
		delete     absent     -          absent     -         -          absent
		lose       absent     unplugged  unplugged  departed  departed   departed
		find       absent     running    running    incoming  closed     departed`

	rows := strings.Split(strings.TrimSpace(table), "\n")
	from := strings.Fields(rows[0])
	for _, row := range rows[1:] {
		cells := strings.Fields(row)
		for i, want := range cells[1:] {
			if want == "." {
				continue
			}

			before := sandbox(Phase(slices.Index(phaseNames[:], from[i])))
			next, err := Next(before, intents()[cells[0]])
			if want == "-" {
				require.Error(t, err, "%s when %s", cells[0], from[i])
				require.Equal(t, before, next)
				continue
			}

			require.NoError(t, err, "%s when %s", cells[0], from[i])
			require.Equal(t, want, next.Phase.String(), "%s when %s", cells[0], from[i])
		}
	}
}

// TestNoHistoryOpensAWorkload applies random intents. A kept workload must never lose its list or its
// MAC address, and has its addresses whenever it is on the host.
func TestNoHistoryOpensAWorkload(t *testing.T) {
	all := intents()
	names := slices.Sorted(maps.Keys(all))
	want := sandbox(Running)

	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		r := want
		var history []string

		for range 30 {
			name := names[random.IntN(len(names))]
			if name == "depart" && r.Phase == Absent {
				continue
			}
			history = append(history, name)
			r, _ = Next(r, all[name])

			if r.Phase != Absent {
				require.NotNil(t, r.AllowTo, "seed %d: %v", seed, history)
				require.Equal(t, want.MAC, r.MAC, "seed %d: %v", seed, history)
			}
			if r.Phase.Exists() {
				require.Equal(t, addr, r.Addresses, "seed %d: %v", seed, history)
			}
		}
	}
}

func TestRestartedContainerInheritsOnlyAddressesLabelsAndLists(t *testing.T) {
	exited := Record{ID: "web", Phase: Unplugged}
	exited.Addresses = addr
	exited.Names = []string{"web"}
	exited.Service = "web.weave.local"
	exited.Labels = map[string]string{"team": "shop"}
	exited.AllowFrom = &allow.List{}
	exited.Router = true
	exited.AllowAddresses = addr

	next, err := Next(exited, Attach{Request: Request{ID: "web"}, Reusable: addr})
	require.NoError(t, err)
	require.Equal(t, Identity{Addresses: addr, Labels: exited.Labels, AllowFrom: exited.AllowFrom}, next.Identity)
}
