//go:build !linux

package port

import (
	"errors"
	"fmt"
	"os"

	"github.com/overweave/overweave/mesh/overlay"
)

// TAP is a TAP device. It is not supported on this system.
type TAP struct{ none }

// OpenTAP returns an error that wraps [errors.ErrUnsupported].
func OpenTAP(TAPConfig) (*TAP, error) { return nil, errUnsupported("TAP device") }

// FileTAP returns an error that wraps [errors.ErrUnsupported].
func FileTAP(TAPConfig, []*os.File) (*TAP, error) { return nil, errUnsupported("TAP device") }

// JoinDatagrams does nothing.
func (*TAP) JoinDatagrams(func(dst overlay.MAC) bool) {}

// Queues returns the number of queues.
func (*TAP) Queues() int { return 1 }

// ReadQueue returns [errors.ErrUnsupported].
func (*TAP) ReadQueue(int, []overlay.Frame) (int, error) { return 0, errors.ErrUnsupported }

// Packet is a packet socket. It is not supported on this system.
type Packet struct{ none }

// OpenPacket returns an error that wraps [errors.ErrUnsupported].
func OpenPacket(PacketConfig) (*Packet, error) { return nil, errUnsupported("packet socket") }

// FilePacket returns an error that wraps [errors.ErrUnsupported].
func FilePacket(PacketConfig, []*os.File) (*Packet, error) {
	return nil, errUnsupported("packet socket")
}

func errUnsupported(what string) error {
	return fmt.Errorf("port: %s: %w", what, errors.ErrUnsupported)
}

// none implements a port that cannot be opened, so that programs compile.
type none struct{ counters counters }

func (*none) Name() string                      { return "" }
func (*none) Read([][]byte, []int) (int, error) { return 0, errors.ErrUnsupported }
func (*none) Write([][]byte) error              { return errors.ErrUnsupported }
func (*none) MTU() int                          { return 0 }

func (*none) ReadFrames([]overlay.Frame) (int, error) { return 0, errors.ErrUnsupported }
func (*none) WriteFrames([]overlay.Frame) error       { return errors.ErrUnsupported }
func (*none) Files() ([]*os.File, error)              { return nil, errors.ErrUnsupported }
func (*none) Close() error                            { return nil }

func (*none) BorrowFrames(overlay.Port, int) ([]overlay.Frame, error) {
	return nil, errors.ErrUnsupported
}

// QueueStatus is empty.
func (*none) QueueStatus() overlay.QueueStatus { return overlay.QueueStatus{} }

// Status is empty.
func (n *none) Status() Status { return n.counters.status() }
