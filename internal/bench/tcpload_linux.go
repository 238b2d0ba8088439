package main

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/lab"
)

// tcpLoad measures TCP from a container to a listener that serveBytes serves.
type tcpLoad struct {
	from   *lab.Namespace
	to     string
	window time.Duration
}

// serveBytes reads all connections to their ends.
func serveBytes(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}()
	}
}

func (l tcpLoad) dial(ctx context.Context) (net.Conn, error) {
	return l.from.DialContext(ctx, "tcp", l.to)
}

// stream returns the throughput of a TCP stream in Gbit/s.
func (l tcpLoad) stream(ctx context.Context) (float64, error) {
	conn, err := l.dial(ctx)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	buf, sent, begin := make([]byte, 1<<18), 0, time.Now()
	for time.Since(begin) < l.window {
		n, err := conn.Write(buf)
		if err != nil {
			return 0, err
		}
		sent += n
	}
	return float64(sent) * 8 / 1e9 / time.Since(begin).Seconds(), ctx.Err()
}

// connections returns how many connections per second four workers open and reset.
func (l tcpLoad) connections(ctx context.Context) (float64, error) {
	var count atomic.Int64
	var workers sync.WaitGroup
	errs := make(chan error, 4)
	begin := time.Now()
	for range cap(errs) {
		workers.Go(func() {
			for time.Since(begin) < l.window && ctx.Err() == nil {
				conn, err := l.dial(ctx)
				if err != nil {
					errs <- err
					return
				}
				_ = conn.(*net.TCPConn).SetLinger(0) // leaves no port behind in TIME_WAIT
				_ = conn.Close()
				count.Add(1)
			}
		})
	}
	workers.Wait()
	took := time.Since(begin)
	select {
	case err := <-errs:
		return 0, err
	default:
		return float64(count.Load()) / took.Seconds(), ctx.Err()
	}
}
