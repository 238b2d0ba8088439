package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// processCPU returns the CPU time that a running process has used. The kernel forwards packets in the
// context of the process that sends them, so the time includes that work.
func processCPU(pid int) time.Duration {
	const scheduled = 2 // CPUCLOCK_SCHED, in the clock ID that clock_getcpuclockid(3) returns
	var t unix.Timespec
	_ = unix.ClockGettime(int32(^pid<<3|scheduled), &t) // a process that has exited fails the measurement anyway
	return time.Duration(t.Nano())
}

// quietWindow outlasts the short delays with which a daemon batches the work that follows a change.
const quietWindow = 300 * time.Millisecond

// awaitQuiet waits until a process has used less than 2 % of a core for a whole window. cpu returns
// the CPU time of the process.
func awaitQuiet(ctx context.Context, cpu func() time.Duration, window time.Duration) error {
	for {
		before := cpu()
		if err := pause(ctx, window); err != nil {
			return fmt.Errorf("wait for the process to become quiet: %w", err)
		}
		if cpu()-before < window/50 {
			return nil
		}
	}
}

func cpuTime(processes []*child) (sum time.Duration) {
	for _, c := range processes {
		sum += processCPU(c.Pid)
	}
	return sum
}

// measureStreamCost returns the CPU-seconds that both daemons and both ends of a TCP stream use per
// gigabyte.
func measureStreamCost(ctx context.Context, p *pair, window time.Duration) (float64, error) {
	c, err := p.carry(ctx, window, oneStream)
	return c.cost(), err
}

// measurePacketCost returns the microseconds of CPU time that both daemons use per small packet.
func measurePacketCost(ctx context.Context, p *pair, window time.Duration) (float64, error) {
	if len(p.daemons) == 0 {
		return 0, errNoFigure
	}
	c, err := p.carry(ctx, window, smallPackets)
	return c.daemonCPU.Seconds() * 1e6 / float64(c.Total), err
}

// measureRoundTrip returns the mean time in microseconds in which a TCP connection carries one byte
// and its echo. Both ends run on one CPU. Otherwise the time to wake a CPU would hide the path.
func measureRoundTrip(ctx context.Context, p *pair, window time.Duration) (float64, error) {
	l, err := p.containers[1].Listen("tcp4", netip.AddrPortFrom(p.addrs[1], 0).String())
	if err != nil {
		return 0, err
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(ctx, window+figureGrace)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	client, err := p.containers[0].DialContext(ctx, "tcp4", l.Addr().String())
	if err != nil {
		return 0, err
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		return 0, err
	}
	defer server.Close()

	var mean float64
	var g errgroup.Group
	g.Go(func() error {
		return pinned(server, func(f *os.File) error {
			_, err := io.Copy(struct{ io.Writer }{f}, struct{ io.Reader }{f}) // the wrappers prevent splicing
			return err
		})
	})
	g.Go(func() error {
		return pinned(client, func(f *os.File) error {
			b, trips, start := []byte{0}, 0, time.Now()
			for ; trips == 0 || time.Since(start) < window; trips++ {
				if _, err := f.Write(b); err != nil {
					return err
				}
				if _, err := f.Read(b); err != nil {
					return err
				}
			}
			mean = time.Since(start).Seconds() * 1e6 / float64(trips)
			return nil
		})
	})
	err = g.Wait()
	return mean, err
}

// pinned calls use with a blocking copy of a connection, on the first CPU that the process may use.
// The calling goroutine must exit afterwards, which discards its thread.
func pinned(conn net.Conn, use func(*os.File) error) error {
	runtime.LockOSThread()
	var allowed, first unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return err
	}
	for cpu := 0; first.Count() == 0; cpu++ {
		if allowed.IsSet(cpu) {
			first.Set(cpu)
		}
	}
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return err
	}
	fd := -1
	if failed := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) }); failed != nil || err != nil {
		return errors.Join(failed, err)
	}
	timeout := unix.NsecToTimeval(figureGrace.Nanoseconds())
	err = errors.Join(unix.SetNonblock(fd, false), unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout),
		unix.SchedSetaffinity(0, &first), conn.Close()) // closing removes the socket from Go's poller
	f := os.NewFile(uintptr(fd), "connection")
	defer f.Close()
	if err != nil {
		return err
	}
	return use(f)
}
