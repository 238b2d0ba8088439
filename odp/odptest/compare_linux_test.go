package odptest_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// An exemption is a difference from Linux that the package comment lists, under this name.
type exemption string

const (
	devices    exemption = "Devices"
	features   exemption = "Features"
	dumps      exemption = "Dumps"
	counters   exemption = "Counters"
	limits     exemption = "Connection limits"
	clearing   exemption = "CTClear"
	overlaps   exemption = "Overlaps"
	comparison exemption = "Key comparison"
	execution  exemption = "Execution"
)

// exemptions says how TestSameAsLinux allows for each difference.
var exemptions = map[exemption]string{
	devices:    "a Netdev vport names a device that exists, no other vport has such a name, and DeleteDevice waits for the vport",
	features:   "a request that the kernel does not support is not sent to the fake, and no vport has more sockets than CPUs",
	dumps:      "lists are sorted, and matches are reduced to the bits that they examine",
	counters:   "only the number of flows is compared; TestMeterAsInLinux compares the statistics of a meter",
	limits:     "the random packets meet no limit, and TestZoneLimitAsInLinux waits for Linux's count",
	clearing:   "the action is left out if the kernel does not clear invalid packets",
	overlaps:   "PutFlow is skipped if the result depends on which of several flows is found",
	comparison: "a UFID is reused only for plain matches, and conntrack's keys have no wildcarded bits",
	execution:  "frames are well formed, and actions other than Output and Set are validated but not run, except those for conntrack",
}

func TestExemptionsAreDocumented(t *testing.T) {
	source, err := os.ReadFile("doc.go")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(source), "# Differences from Linux")
	var documented []exemption
	for _, item := range strings.Split(section, "//   - ")[1:] {
		name, _, _ := strings.Cut(item, ":")
		documented = append(documented, exemption(name))
	}
	require.ElementsMatch(t, documented, slices.Collect(maps.Keys(exemptions)))
}

const requestsPerSeed = 750

// TestSameAsLinux sends the same random requests and packets to the fake and to Linux, and compares the
// errors, the responses and the results of connection tracking. OVERWEAVE_SEEDS sets the number of sequences.
func TestSameAsLinux(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ConntrackZones) {
		return
	}
	t.Run("requests", testRequestsAsInLinux)
	t.Run("conntrack", testConntrackAsInLinux)
}

func testRequestsAsInLinux(t *testing.T) {
	outcomes := map[string]int{}
	for _, seed := range labtest.Seeds(t, 6, 6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { compare(t, seed, outcomes) })
	}
	t.Log(outcomes)
	total := 0
	for _, n := range outcomes {
		total += n
	}
	refused := total - outcomes[accepted] - outcomes[skipped]
	require.Greater(t, outcomes[accepted], total/4, "too few requests are accepted")
	require.Greater(t, refused, total/4, "too few requests are refused")
	require.Less(t, outcomes[skipped], total/4, "too many requests are not compared")
}

// Outcomes of requests, besides errnos.
const accepted, skipped = "accepted", "skipped"

var (
	datapathNames = []string{"dp0", "dp1"}
	deviceNames   = []string{"eth0", "eth1"}
)

// A side is Linux or the fake. The two number their datapaths differently.
type side struct {
	*odp.Conn
	ctx     context.Context
	indexes map[string]odp.Index // of the latest datapath with each name, which may be deleted
}

func (s side) index(name string) odp.Index { return cmp.Or(s.indexes[name], 9999) }

// A step is one request. It returns a description of the response.
type step struct {
	text string
	send func(side) (string, error)
	put  *odp.Flow // the argument of PutFlow
	dp   string
}

// openSides connects to Linux in a new network namespace, and to a fake.
func openSides(t *testing.T) (kernel *odptest.Kernel, linux, fake side) {
	runtime.LockOSThread() // the thread and its namespace end with the test
	require.NoError(t, unix.Unshare(unix.CLONE_NEWNET))
	require.NoError(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: deviceNames[0]}, PeerName: deviceNames[1]}))
	require.NoError(t, netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}))
	open := func(dial func(odp.SocketOptions) (odp.Socket, error)) side {
		c, err := odp.Open(t.Context(), odp.Config{Dial: dial, Timeout: time.Minute})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, c.Close()) })
		return side{c, t.Context(), map[string]odp.Index{}}
	}
	kernel = odptest.New()
	return kernel, open(odp.DialKernel), open(kernel.Dial)
}

func compare(t *testing.T, seed uint64, outcomes map[string]int) {
	kernel, linux, fake := openSides(t)
	g := sequence{generator: generator{rand.New(rand.NewPCG(seed, 0))}}
	for i := range requestsPerSeed {
		s := g.next(i)
		if s.put != nil {
			if flows, withUFID := kernel.Covering(fake.index(s.dp), s.put.Match); flows > 1 && withUFID > 0 {
				outcomes[skipped]++ // overlaps
				continue
			}
		}
		want, err := s.send(linux)
		unsupported, _ := errors.AsType[*odp.UnsupportedError](err)
		if unsupported != nil && unsupported.Feature != "vport type "+unknownType.String() {
			outcomes[skipped]++ // features
			continue
		}
		if errors.Is(err, odp.ErrInvalidFlow) {
			outcomes[skipped]++ // package odp has sent nothing
			continue
		}
		got, fakeErr := s.send(fake)
		outcomes[outcome(err)]++
		if err != nil {
			want, got = "", ""
		}
		if outcome(err) != outcome(fakeErr) || want != got {
			flows, _ := listFlows(linux, s.dp, odp.DumpOptions{})
			t.Fatalf("seed %d, request %d, datapath %s: %s\nLinux: %s\n%s\nfake: %s\n%s\nflows in Linux:\n%s\nreplay: OVERWEAVE_SEEDS=1 OVERWEAVE_FIRST_SEED=%d go test -run TestSameAsLinux ./odp/odptest",
				seed, i, s.dp, s.text, outcome(err), without(want, got), outcome(fakeErr), without(got, want), flows, seed)
		}
	}
}

// without returns the lines of text that other lacks.
func without(text, other string) string {
	common := strings.Split(other, "\n")
	return strings.Join(slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return slices.Contains(common, line) }), "\n")
}

func outcome(err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return unix.ErrnoName(errno)
	} else if err != nil {
		return err.Error()
	}
	return accepted
}

// A sequence generates steps.
type sequence struct {
	generator
	flows []odp.Flow // of earlier steps
}

func (g *sequence) next(i int) (s step) {
	dp := mostly(g.generator, datapathNames[0], datapathNames[1])
	switch n := g.IntN(100); {
	case i < len(datapathNames):
		s = createDatapath(odp.DatapathSpec{Name: datapathNames[i]})
	case n < 5:
		s = g.datapathStep(dp)
	case n < 15:
		dp = pick(g.generator, datapathNames...)
		s = g.vportStep(dp)
	case n < 23:
		dp = pick(g.generator, datapathNames...)
		s = g.deviceStep(dp)
	case n < 29:
		s = g.meterStep(dp)
	case n < 32:
		s = g.limitStep()
	case n < 42:
		s = g.executeStep(dp)
	default:
		s = g.flowStep(dp)
	}
	s.dp = dp
	return s
}

func createDatapath(spec odp.DatapathSpec) step {
	return step{text: fmt.Sprintf("CreateDatapath %+v", spec), send: func(s side) (string, error) {
		d, err := s.CreateDatapath(s.ctx, spec)
		if err == nil {
			s.indexes[d.Name] = d.Index
		}
		return describeDatapath(d), err
	}}
}

// newStep returns a step whose response is described by describe.
func newStep[T any](describe func(T) string, send func(side) (T, error), text ...any) step {
	return step{text: strings.TrimSpace(fmt.Sprintln(text...)), send: func(s side) (string, error) {
		response, err := send(s)
		return describe(response), err
	}}
}

// plainStep returns a step without a response.
func plainStep(send func(side) error, text ...any) step {
	return newStep(strings.Clone, func(s side) (string, error) { return "", send(s) }, text...)
}

func (g generator) name() string {
	return mostly(g, pick(g, "p1", "p2", "p3", "p4", "p5"), "dp0", "lo", "a/b", "a b", "..")
}

func (g generator) pids() []uint32 {
	return pick(g, nil, []uint32{7}, []uint32{7, 8}[:min(2, runtime.NumCPU())])
}

func (g generator) datapathStep(dp string) step {
	name, pids := pick(g, dp, datapathNames[1], g.name()), g.pids()
	features := mostly(g, pick(g, odp.Unaligned, odp.Unaligned|odp.VportPIDs, odp.PerCPU), odp.TCRecircSharing, 1<<7)
	entries := pick[uint32](g, 0, 100, 512, 1<<20)
	return pick(g,
		createDatapath(odp.DatapathSpec{Name: name, Features: features, UpcallPIDs: pids}),
		createDatapath(odp.DatapathSpec{Name: datapathNames[1]}),
		plainStep(func(s side) error { return s.DeleteDatapath(s.ctx, s.index(datapathNames[1])) }, "DeleteDatapath", datapathNames[1]),
		newStep(describeDatapath, func(s side) (odp.Datapath, error) { return s.Datapath(s.ctx, name) }, "Datapath", name),
		newStep(describeDatapath, func(s side) (odp.Datapath, error) {
			return s.SetFeatures(s.ctx, s.index(dp), features, pids)
		}, "SetFeatures", features, pids),
		newStep(describeDatapath, func(s side) (odp.Datapath, error) {
			return s.SetMasksCache(s.ctx, s.index(dp), odp.VportPIDs, entries)
		}, "SetMasksCache", entries),
		step{text: "Datapaths", send: func(s side) (string, error) { return describeAll(s.Datapaths(s.ctx), describeDatapath) }})
}

const unknownType odp.VportType = 9

func (g generator) vportStep(dp string) step {
	spec := odp.VportSpec{
		Name: g.name(), Type: mostly(g, pick(g, odp.Netdev, odp.Internal, odp.VXLAN, odp.VXLAN, odp.Geneve, odp.GRE), unknownType),
		Number: pick(g, 0, 0, g.port()), UpcallPIDs: g.pids(), DstPort: pick[uint16](g, 4789, 6081),
	}
	spec.GBP = spec.Type == odp.VXLAN && g.oneIn(3)
	if spec.Type == odp.Netdev {
		spec.Name = pick(g, deviceNames[0], deviceNames[1], deviceNames[1], "dp0", "lo", "a/b")
	}
	number := g.port()
	if g.oneIn(2) {
		return newStep(describeVport, func(s side) (odp.Vport, error) { return s.CreateVport(s.ctx, s.index(dp), spec) }, fmt.Sprintf("CreateVport %+v", spec))
	}
	return pick(g,
		plainStep(func(s side) error { return s.DeleteVport(s.ctx, s.index(dp), number) }, "DeleteVport", number),
		newStep(describeVport, func(s side) (odp.Vport, error) { return s.Vport(s.ctx, spec.Name) }, "Vport", spec.Name),
		newStep(describeVport, func(s side) (odp.Vport, error) { return s.VportByNumber(s.ctx, s.index(dp), number) }, "VportByNumber", number),
		newStep(describeVport, func(s side) (odp.Vport, error) {
			return s.SetUpcallPIDs(s.ctx, s.index(dp), number, spec.UpcallPIDs...)
		}, "SetUpcallPIDs", number, spec.UpcallPIDs),
		step{text: "Vports", send: func(s side) (string, error) { return describeAll(s.Vports(s.ctx, s.index(dp)), describeVport) }})
}

func (g generator) executeStep(dp string) step {
	x := odp.Execute{Packet: g.frame(), Actions: g.actions(1)}
	x.Key = odptest.Key(pick[odp.Key](g, odp.InPort(g.port()), odp.InPort(g.port()), g.tunnel(), mostly(g, odp.CTTracked, 0x100)))
	for _, a := range x.Actions {
		switch a.(type) {
		case odp.Output, odp.Set, odp.SetMasked:
			continue
		}
		x.Actions = []odp.Action{odp.Sample{Actions: x.Actions}} // with probability 0
		break
	}
	return plainStep(func(s side) error { return s.Execute(s.ctx, s.index(dp), x) }, fmt.Sprintf("Execute %x, key %x:", x.Packet, x.Key), x.Actions)
}

// flow returns a new flow, or often the match and the UFID of a recent flow with other actions.
func (g *sequence) flow(reuse bool) odp.Flow {
	var f odp.Flow
	if reuse && len(g.flows) > 0 {
		f = pick(g.generator, g.flows[max(0, len(g.flows)-10):]...)
	} else {
		plain := !g.oneIn(3)
		f.Match = g.match(plain)
		if g.oneIn(3) {
			f.UFID, _ = f.Match.UFID() // an invalid match fails again in the request
		} else if plain && g.oneIn(6) {
			f.UFID = pick[odp.UFID](g.generator, "a", "b")
		}
		g.flows = append(g.flows, f)
	}
	f.Actions = g.actions(0)
	return f
}

func (g *sequence) flowStep(dp string) step {
	n := g.IntN(100)
	f := g.flow(n >= 60 || g.oneIn(4))
	text := fmt.Sprintf("%v %v %v", f.UFID, f.Match, f.Actions)
	switch {
	case n < 30:
		return plainStep(func(s side) error { return s.CreateFlow(s.ctx, s.index(dp), f) }, "CreateFlow", text)
	case n < 60:
		s := plainStep(func(s side) error { return s.PutFlow(s.ctx, s.index(dp), f) }, "PutFlow", text)
		s.put = &f
		return s
	case n < 68:
		return plainStep(func(s side) error { return s.ModifyFlow(s.ctx, s.index(dp), f) }, "ModifyFlow", text)
	case n < 72:
		return plainStep(func(s side) error { return s.ClearFlow(s.ctx, s.index(dp), f) }, "ClearFlow", text)
	case n < 82:
		return newStep(describeFlow, func(s side) (odp.Flow, error) { return s.GetFlow(s.ctx, s.index(dp), f) }, "GetFlow", text)
	case n < 92:
		return newStep(describeFlow, func(s side) (odp.Flow, error) { return s.DeleteFlow(s.ctx, s.index(dp), f) }, "DeleteFlow", text)
	case n < 98:
		o := odp.DumpOptions{OmitMask: g.oneIn(6), OmitActions: g.oneIn(4)}
		o.OmitKey = o.OmitMask && g.oneIn(2)
		return step{text: fmt.Sprintf("Flows %+v", o), send: func(s side) (string, error) { return listFlows(s, dp, o) }}
	}
	return plainStep(func(s side) error { return s.FlushFlows(s.ctx, s.index(dp)) }, "FlushFlows")
}
