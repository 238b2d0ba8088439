package odp

import (
	"encoding/binary"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/odp/internal/nla"
)

// scripted is a socket that answers each request with the messages that a function returns for it.
type scripted struct {
	answer  func(request []byte) []byte
	waiting []byte
}

func (s *scripted) Send(b []byte) error {
	s.waiting = append([]byte(nil), s.answer(b)...)
	for rest := s.waiting; len(rest) >= netlinkHeader; {
		copy(rest[8:12], b[8:12]) // the number of the request
		rest = rest[min(max(nla.Align(int(he32(rest))), netlinkHeader), len(rest)):]
	}
	return nil
}

func (s *scripted) Receive(bufs [][]byte, lengths []int) (int, error) {
	if s.waiting == nil {
		return 0, os.ErrDeadlineExceeded
	}
	lengths[0] = copy(bufs[0], s.waiting)
	s.waiting = nil
	return 1, nil
}

func (*scripted) SetDeadline(time.Time) error { return nil }
func (*scripted) Join(uint32) error           { return nil }
func (*scripted) Port() uint32                { return 7 }
func (*scripted) Close() error                { return nil }

func openScripted(t testing.TB, answer func(request []byte) []byte) *Conn {
	c := newConn(Config{}.withDefaults(), &scripted{answer: answer}, 1)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

// asList makes messages the parts of a list, and adds its end.
func asList(messages []byte) []byte {
	b := append([]byte(nil), messages...)
	b = append(b, status(msgDone, 0)...)
	for rest := b; len(rest) >= netlinkHeader; {
		binary.NativeEndian.PutUint16(rest[6:], uint16(netlink.Multi))
		rest = rest[min(max(nla.Align(int(he32(rest))), netlinkHeader), len(rest)):]
	}
	return b
}

// status returns an ERROR or DONE message.
func status(typ uint16, errno syscall.Errno) []byte {
	b := make([]byte, netlinkHeader+4)
	binary.NativeEndian.PutUint32(b, uint32(len(b)))
	binary.NativeEndian.PutUint16(b[4:], typ)
	binary.NativeEndian.PutUint32(b[netlinkHeader:], -uint32(errno))
	return b
}

// The families that a kernel was recorded to send have their numbers and groups.
func TestRecordedFamilies(t *testing.T) {
	var answer []byte
	messages := recorded(t)["family"]
	require.NotEmpty(t, messages)
	for _, b := range messages {
		answer = append(answer, b...)
	}
	list, err := openScripted(t, func([]byte) []byte { return asList(answer) }).listFamilies(t.Context())
	require.NoError(t, err)
	require.Len(t, list, len(messages))
	for _, name := range []string{"ovs_datapath", "ovs_vport", "ovs_flow"} {
		f := family{name: name}
		require.True(t, f.setNumbers(list), name)
		require.NotZero(t, f.id, name)
		require.NotZero(t, f.group, name)
	}
	require.False(t, (&family{name: "ovs_none"}).setNumbers(list))
}

// A family that is not listed is requested by its name, which makes the kernel load the module.
func TestModuleIsLoaded(t *testing.T) {
	var families []byte
	for _, b := range recorded(t)["family"] {
		families = append(families, b...)
	}
	loaded, requested := false, []string(nil)
	c := openScripted(t, func(request []byte) []byte {
		if he16(request[6:])&flagDump == flagDump {
			if !loaded {
				return asList(nil)
			}
			return asList(families)
		}
		loaded, requested = true, append(requested, cString(request[netlinkHeader+8:]))
		return status(msgError, 0)
	})
	require.NoError(t, c.findFamilies(t.Context()))
	require.Equal(t, []string{"ovs_datapath"}, requested)
	require.NotZero(t, c.families.packet.id)
	require.NotZero(t, c.families.meter.id)
}

// Kernels without meters and connection limits have the rest.
func TestFamiliesOfOldKernel(t *testing.T) {
	var families []byte
	for _, b := range recorded(t)["family"][:4] {
		families = append(families, b...)
	}
	c := openScripted(t, func(request []byte) []byte {
		if he16(request[6:])&flagDump == flagDump {
			return asList(families)
		}
		return status(msgError, syscall.ENOENT)
	})
	require.NoError(t, c.findFamilies(t.Context()))
	require.NotZero(t, c.families.packet.id)
	require.Zero(t, c.families.meter.id)
	require.Zero(t, c.families.limit.id)
	require.ErrorIs(t, c.SetMeter(t.Context(), 1, MeterInfo{ID: 1, Rate: 1}), ErrNotSupported)
	require.ErrorIs(t, c.SetZoneLimits(t.Context()), ErrNotSupported)
}

// Any answer to the request for all families is decoded or refused without panic.
func FuzzFamilies(f *testing.F) {
	eachSeed(f, func(b []byte) { f.Add(b) })
	f.Fuzz(func(t *testing.T, b []byte) {
		for len(b)%4 != 0 {
			b = append(b, 0)
		}
		b = b[:min(len(b), receiveSize/2)]
		_, _ = openScripted(t, func([]byte) []byte { return asList(b) }).listFamilies(t.Context())
	})
}
