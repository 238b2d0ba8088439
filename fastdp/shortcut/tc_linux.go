package shortcut

import (
	"errors"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nlmsg"
)

// datapathPriorities are the priorities of the filters that the datapath puts on its VXLAN devices.
var datapathPriorities = []uint32{100, 101}

// listFilters returns the netlink messages for the tc filters on a hook of a device. The request is raw
// because package netlink omits the kinds of filter that it does not know.
func listFilters(index int, parent uint32) ([][]byte, error) {
	request := nl.NewNetlinkRequest(unix.RTM_GETTFILTER, unix.NLM_F_DUMP)
	request.AddData(&nl.TcMsg{Ifindex: int32(index), Parent: parent})
	return request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWTFILTER)
}

// hasForeignFilter reports whether a hook of a VXLAN device may have a filter that is not the datapath's.
func hasForeignFilter(index int, parent uint32) bool {
	list, err := listFilters(index, parent)
	return err != nil || slices.ContainsFunc(list, func(m []byte) bool {
		if nlmsg.After(nl.SizeofTcMsg, m).Get(nl.TCA_KIND).Text() != "bpf" {
			return true
		}
		header := nl.DeserializeTcMsg(m)
		return header.Handle > 1 || !slices.Contains(datapathPriorities, header.Info>>16)
	})
}

// A hook is a tcx hook of a device.
type hook struct {
	index int
	kind  ebpf.AttachType
}

func ingress(index int) hook { return hook{index, ebpf.AttachTCXIngress} }
func egress(index int) hook  { return hook{index, ebpf.AttachTCXEgress} }

// hasForeignProgram reports whether another agent has a tcx program on a port of a bridge.
func (e *engine) hasForeignProgram(d netDevice) bool {
	return d.forwards && (e.hooked(ingress(d.index)) || e.hooked(egress(d.index)))
}

// hooked reports whether another agent has a program on a hook. Redirected frames would bypass the
// program. The kernel sends no notifications about these hooks.
func (e *engine) hooked(h hook) bool {
	own := 0
	if e.attached[h] != nil {
		own = 1
	}
	found, err := link.QueryPrograms(link.QueryOptions{Target: h.index, Attach: h.kind})
	return err == nil && len(found.Programs) > own // attach reports errors
}

// checkUplinkPrograms returns an error if decapsulated packets could bypass another agent's program. Sent
// packets pass the uplink's egress programs, filters and queueing discipline in any case.
func (e *engine) checkUplinkPrograms(index int) error {
	if e.hooked(ingress(index)) {
		return errors.New("the network interface has another tcx ingress program")
	}
	return nil
}
