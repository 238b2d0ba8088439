package e2e

import (
	"encoding/binary"
	"fmt"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// dropLong makes the packet filter of a host drop UDP packets to the overlay that are longer than limit bytes.
func (h *cliHost) dropLong(limit uint16) {
	h.t.Helper()
	number := func(v uint16) []byte { return binary.BigEndian.AppendUint16(nil, v) }
	require.NoError(h.t, h.Do(func() error {
		conn, err := nftables.New()
		if err != nil {
			return err
		}
		table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "test"})
		chain := conn.AddChain(&nftables.Chain{
			Name: "input", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter,
		})
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_UDP}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}, // destination port
			&expr.Range{Op: expr.CmpOpEq, Register: 1, FromData: number(6783), ToData: number(6784)},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 2, Len: 2}, // length of the packet
			&expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: number(limit)},
			&expr.Verdict{Kind: expr.VerdictDrop},
		}})
		return conn.Flush()
	}))
}

// inContainer calls f in the network namespace of a container.
func (h *cliHost) inContainer(name string, f func() error) error {
	h.mu.Lock()
	path := fmt.Sprintf("/proc/%d/ns/net", h.containers[name].State.Pid)
	h.mu.Unlock()
	ns, err := namespace.Open(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(f)
}

// TestWeaveLengthRule checks that long packets arrive although the packet filter of a host drops long datagrams: those that the path MTU
// of the system permits, and those that the kernel sends as one by segmentation offload.
func TestWeaveLengthRule(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := cliHosts(t, 2)
	a, b := hosts[0], hosts[1]
	a.dropLong(700)
	a.alone("--name", "::1", "--mtu", "20000")
	b.alone("--name", "::2", "--mtu", "20000", "10.0.0.1")
	a.established(1)
	a.attachNew("a", "10.2.1.1/24")
	b.attachNew("b", "10.2.1.2/24")
	var receiver net.PacketConn
	require.NoError(t, a.inContainer("a", func() (err error) { receiver, err = net.ListenPacket("udp4", "10.2.1.1:7"); return err }))
	defer receiver.Close()
	var sender net.Conn
	mayFragment := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			require.NoError(t, unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT))
		})
	}}
	require.NoError(t, b.inContainer("b", func() (err error) { sender, err = mayFragment.Dial("udp4", "10.2.1.1:7"); return err }))
	defer sender.Close()
	long := make([]byte, 10_000)
	waitFor(t, func() bool {
		_, err := sender.Write(long) // the overlay cuts it into fragments of one length, and writes them at once
		require.NoError(t, err)
		require.NoError(t, receiver.SetReadDeadline(time.Now().Add(time.Second)))
		n, _, err := receiver.ReadFrom(make([]byte, len(long)))
		return err == nil && n == len(long)
	})
}
