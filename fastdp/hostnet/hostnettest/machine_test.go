package hostnettest_test

import (
	"fmt"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	local = overlay.Local{Name: 0x020000000001}
	addrs = []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}
	modes = []hostnet.Mode{hostnet.ModeBridge, hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN, hostnet.ModeFastdp}
)

func TestConformance(t *testing.T) {
	for _, mode := range modes {
		t.Run(string(mode), func(t *testing.T) {
			hostnettest.TestWiring(t, func(t *testing.T) hostnettest.Subject {
				m, count := hostnettest.NewMachine(hostnettest.Config{}), 0
				return hostnettest.Subject{
					Open:    m.Open,
					Mode:    mode,
					Devices: m.Devices,
					Routes:  m.Routes,
					AddTAP:  func(name string) { require.NoError(t, m.AddTAP(name)) },
					NewNetNS: func() (string, func()) {
						count++
						name := fmt.Sprint("netns", count)
						m.AddNetNS(name)
						return name, func() { m.RemoveNetNS(name) }
					},
				}
			})
		})
	}
}

func open(t *testing.T, m *hostnettest.Machine, c hostnet.Config) hostnet.Wiring {
	t.Helper()
	h, err := m.Open(c)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, h.Close()) })
	return h
}

func TestKernelDecidesTheMode(t *testing.T) {
	for _, test := range []struct {
		kernel    hostnettest.Config
		encrypted bool
		asked     hostnet.Mode
		want      hostnet.Mode // empty if Open fails
	}{
		{hostnettest.Config{}, true, "", hostnet.ModeBridgedFastdp},
		{hostnettest.Config{NoESP: true}, true, "", hostnet.ModeBridgedFastdp},
		{hostnettest.Config{NoOpenVSwitch: true}, true, "", hostnet.ModeBridgedVXLAN},
		{hostnettest.Config{NoOpenVSwitch: true, NoESP: true}, false, "", hostnet.ModeBridgedVXLAN},
		{hostnettest.Config{NoOpenVSwitch: true, NoESP: true}, true, "", hostnet.ModeBridge},
		{hostnettest.Config{NoOpenVSwitch: true, NoVXLAN: true}, false, "", hostnet.ModeBridge},
		{hostnettest.Config{NoESP: true}, true, hostnet.ModeBridgedVXLAN, hostnet.ModeBridge},
		{hostnettest.Config{NoOpenVSwitch: true}, false, hostnet.ModeFastdp, ""},
		{hostnettest.Config{NoVXLAN: true}, false, hostnet.ModeBridgedVXLAN, ""},
	} {
		m := hostnettest.NewMachine(test.kernel)
		h, err := m.Open(hostnet.Config{Peer: overlay.Local{Name: local.Name, Encrypted: test.encrypted}, Mode: test.asked})
		if test.want == "" {
			require.Error(t, err, "%+v", test)
			require.Len(t, m.Devices(""), 1)
			continue
		}

		require.NoError(t, err, "%+v", test)
		require.Equal(t, test.want, h.Status().Mode, "%+v", test)
		require.Equal(t, test.want == hostnet.ModeBridge, h.Status().Fallback != "", "%+v", test)
		_, err = h.OpenESP()
		require.Equal(t, test.kernel.NoESP, err != nil, "%+v", test)
		require.NoError(t, h.Close())
	}
}

func TestFailedOperationChangesNothing(t *testing.T) {
	m := hostnettest.NewMachine(hostnettest.Config{})
	m.AddNetNS("web")

	var h hostnet.Wiring
	for _, step := range []struct {
		op   hostnettest.Op
		call func() error
	}{
		{hostnettest.OpOpen, func() (err error) {
			h, err = m.Open(hostnet.Config{Peer: local})
			return err
		}},
		{hostnettest.OpOpenESP, func() error { return failure(h.OpenESP()) }},
		{hostnettest.OpNewDatapath, func() error {
			return failure(h.NewDatapath(fastdp.Config{Forwarder: vswitch.NewForwarder(local.Name)}))
		}},
		{hostnettest.OpAttach, func() error {
			return failure(h.Attach(t.Context(), hostnet.Attachment{Port: "web", NetNS: "web", Addresses: addrs}))
		}},
		{hostnettest.OpPorts, func() error { return failure(h.Ports()) }},
		{hostnettest.OpExpose, func() error { return h.Expose(hostnet.Exposure{Addresses: addrs}) }},
		{hostnettest.OpDetach, func() error { return h.Detach(t.Context(), "web") }},
	} {
		state := func() string { return fmt.Sprint(m.Devices(""), m.Routes(""), m.Devices("web"), m.Routes("web")) }
		before := state()

		m.Fail(step.op, syscall.EPERM)
		m.FailOnce(step.op, syscall.ENOMEM)
		for _, want := range []error{syscall.ENOMEM, syscall.EPERM, syscall.EPERM} {
			require.ErrorIs(t, step.call(), want, step.op)
			require.Equal(t, before, state(), step.op)
		}

		m.FailOnce(step.op, syscall.ENOMEM)
		m.Fail(step.op, nil)
		require.NoError(t, step.call(), step.op)
	}
	require.NoError(t, h.Close())
}

func failure[T any](_ T, err error) error { return err }

func TestRunRepeatsFailedExpose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := hostnettest.NewMachine(hostnettest.Config{})
		h := open(t, m, hostnet.Config{Peer: local})
		go func() { _ = h.Run(t.Context()) }()

		m.Fail(hostnettest.OpExpose, syscall.EPERM)
		require.ErrorIs(t, h.Expose(hostnet.Exposure{Addresses: addrs}), syscall.EPERM)
		synctest.Wait()
		require.Len(t, h.Status().Faults, 1)
		require.Empty(t, m.Routes(""))

		m.Fail(hostnettest.OpExpose, nil)
		time.Sleep(11 * time.Second)
		require.Empty(t, h.Status().Faults)
		require.Equal(t, []hostnettest.Route{{Destination: addrs[0].Masked(), Device: "weave"}}, m.Routes(""))
	})
}

func TestBridgeHas1023Ports(t *testing.T) {
	h := open(t, hostnettest.NewMachine(hostnettest.Config{}), hostnet.Config{Peer: local, Mode: hostnet.ModeBridge})
	attach := func(i int) error {
		return failure(h.Attach(t.Context(), hostnet.Attachment{Port: fmt.Sprint("tap", i), TAP: true}))
	}

	for i := range 1022 { // the switch has a port too
		require.NoError(t, attach(i))
	}
	require.ErrorIs(t, attach(1022), device.ErrBridgeFull)
	require.NoError(t, attach(0), "the port exists")

	require.NoError(t, h.Detach(t.Context(), "tap0"))
	require.NoError(t, attach(1022))
}
