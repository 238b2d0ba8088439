package hostnet

import "github.com/overweave/overweave/fastdp/internal/host/firewall"

// An Inspection is what a [Host] has found in the firewall rules of other programs. Use it to decide
// whether the host is ready for containers. [FirewallStatus.Warnings] also has the uncertain findings.
type Inspection struct {
	// Done is false until [Host.Run] has read the rules for the first time. The other fields mean
	// nothing until then.
	Done bool
	// Blocked describes a rule that is certain to drop every TCP connection between containers over
	// IPv4, or is empty. In the run that replaces Weave Net's rules, Blocked also covers connections
	// to other networks, because those rules have let such connections through.
	Blocked string
	// WeaveNetPolicy reports that the chains of Weave Net's policy controller exist; see
	// [Host.RemoveWeaveNetPolicy].
	WeaveNetPolicy bool
}

// Inspection returns the latest findings. It makes no system calls.
func (h *Host) Inspection() Inspection {
	st := h.engine().Firewall().Status()
	return Inspection{Done: st.Inspected, Blocked: st.Blocked, WeaveNetPolicy: st.WeaveNetPolicy}
}

// RemoveWeaveNetPolicy removes the firewall rules and address sets of Weave Net 2.8 and its policy
// controller, and describes each object that it has removed. Those rules drop the connections to all
// containers that the controller did not know, but they also isolate the running containers. Call
// RemoveWeaveNetPolicy while [Host.Run] runs, once your own rules have taken over or if you want no isolation.
//
// It succeeds if there are no such rules. It fails while the containers' traffic depends on the rules
// to pass the firewall, and while another program holds the lock of iptables-legacy. Try again later.
func (h *Host) RemoveWeaveNetPolicy() (removed []string, err error) {
	e := h.engine()
	return firewall.RemoveWeaveNetPolicy(e.Bridge().Name, e.Firewall().Status().Subnets...)
}
