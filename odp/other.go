//go:build !linux

package odp

import (
	"errors"
	"os"
	"runtime"
	"time"
)

// DialKernel returns an [UnsupportedError], because only Linux has an Open vSwitch datapath.
func DialKernel(SocketOptions) (Socket, error) {
	return nil, &UnsupportedError{Feature: "the Open vSwitch datapath", Hint: "it is part of Linux, this is " + runtime.GOOS}
}

func fileSocket([]*os.File) (Socket, error)  { return DialKernel(SocketOptions{}) }
func socketFiles(Socket) ([]*os.File, error) { return nil, errors.ErrUnsupported }

func kernelRelease(Socket) string { return "" }

// MonotonicTime returns the time of the monotonic clock, which the kernel uses for the times in [FlowStats] and [MeterInfo]. It
// is 0 on systems other than Linux.
func MonotonicTime() time.Duration { return 0 }

func openNetNS() *os.File { return nil }
