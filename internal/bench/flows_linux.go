package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
)

// runFlows compares two pairs of daemons that differ only in --flow-records.
func runFlows(ctx context.Context, args []string, out io.Writer) error {
	o := newOptions("flows", 5, 1)
	off, needs, err := o.parsePath(args)
	if err != nil {
		return err
	}
	off.Range = netip.MustParsePrefix("10.32.0.0/12")
	on := off
	if on.FlowRecords = true; on.kernelPath != "" {
		on.kernelPath = "bridge" // flow records turn the shortcut off
	}
	setup := func(c weaverConfig) func(context.Context, *pair) error {
		return func(ctx context.Context, p *pair) error {
			return errors.Join(daemons(c)(ctx, p), p.hosts[0].Do(forgetClosed), p.hosts[1].Do(forgetClosed))
		}
	}
	return o.runComparison(ctx, out, []mode{
		{name: "off", about: "without flow records", setup: setup(off)},
		{name: "on", about: "with flow records", reference: "off", setup: setup(on)},
	}, []figure{streamFigure, {"connections", "1000/s", "new TCP connections, all of them recorded", false, measureRecorded}}, needs...)
}

// forgetClosed makes closed connections expire at once, so that each round finds the same conntrack table.
func forgetClosed() error {
	return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close", []byte("0"), 0)
}

// measureRecorded is measureConnections, but fails if the recorder did not keep up.
func measureRecorded(ctx context.Context, p *pair, window time.Duration) (float64, error) {
	rate, err := measureConnections(ctx, p, window)
	// The recorder handles some connections after the round. That work must not slow the next mode.
	if err = errors.Join(err, backoff.Sleep(ctx, window/2)); err != nil || p.mode.reference == "" {
		return rate, err
	}
	report, err := p.clients[0].Report(ctx)
	if err != nil {
		return 0, err
	}
	if r := report.Flows.Recorder; r.Recorded == 0 || r.Dropped > 0 {
		return 0, fmt.Errorf("%d connections were recorded and %d dropped: %s", r.Recorded, r.Dropped, r.Fault)
	}
	return rate, nil
}
