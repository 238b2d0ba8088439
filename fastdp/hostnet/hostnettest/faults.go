package hostnettest

import "github.com/overweave/overweave/fastdp/internal/fakehost"

// An Op is an operation that a test can make fail. The error that the program gets wraps the error of the test.
// A failed operation changes no device, address or route.
//
// The host checks its arguments first, so a call with invalid arguments fails as usual and does not use up an
// error. For single requests of a running datapath, see [Machine.OpenVSwitch] and [Machine.ESP].
type Op int

// Each Op stands for the method of the same name, of [Machine] or [hostnet.Wiring].
const (
	OpOpen        = Op(fakehost.OpOpen)
	OpAttach      = Op(fakehost.OpAttach)
	OpDetach      = Op(fakehost.OpDetach)
	OpPorts       = Op(fakehost.OpPorts)
	OpNewDatapath = Op(fakehost.OpNewDatapath)
	OpOpenESP     = Op(fakehost.OpOpenESP)

	// OpExpose also covers the attempts of Run, which repeats a failed Expose as on Linux. Run tries at
	// once and then every 10 seconds, and reports its failures in [hostnet.Status.Faults].
	OpExpose = Op(fakehost.OpExpose)
)

// Fail makes every call of op fail with err, on all present and future hosts of the machine. A nil error
// ends that, and discards the pending errors of [Machine.FailOnce].
func (m *Machine) Fail(op Op, err error) { m.engine().Faults.Set(fakehost.Op(op), err) }

// FailOnce makes the next call of op fail with err. Repeated calls queue their errors, and a nil error in
// the queue lets one call succeed.
func (m *Machine) FailOnce(op Op, err error) { m.engine().Faults.Add(fakehost.Op(op), err) }
