package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/demo"
	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
)

// flowPath is a data path on which the cost of flow records is measured.
type flowPath struct {
	name, flags, overlay string
	oneHost              bool
}

var flowPaths = []flowPath{
	{"user space", "--mode bridge", "sleeve2", false},
	{"one host", "--mode bridge", "sleeve2", true},
	{"kernel, via the bridge", "--shortcut off", "fastdp2", false},
	{"kernel, default flags", "", "fastdp2", false}, // flow records turn the shortcut off
}

// flowResult holds the medians of one path. Each pair is without and with flow records.
type flowResult struct {
	Path             string     `json:"path"`
	Stream           [2]float64 `json:"stream_gbit_s"`
	StreamRatio      float64    `json:"stream_ratio"`
	Connections      [2]float64 `json:"connections_s"`
	ConnectionsRatio float64    `json:"connections_ratio"`
	Recorded         uint64     `json:"recorded"` // by the client's host
	Dropped          uint64     `json:"dropped"`
}

// runFlows compares two clusters of real daemons, which differ only in --flow-records. Their rounds
// alternate, and a ratio is the median of the rounds' ratios.
func runFlows(ctx context.Context, args []string, out io.Writer) error {
	fs := flag.NewFlagSet("flows", flag.ContinueOnError)
	rounds := fs.Int("rounds", 5, "number of rounds, each with and without flow records")
	window := fs.Duration("window", time.Second, "how long connections are opened in each round; the stream takes half as long")
	only := fs.String("only", "", "measure only the paths whose name contains this text")
	weaver := fs.String("weaver", "", "path of the daemon (default: build this checkout)")
	asJSON := fs.Bool("json", false, "print one JSON object")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if *rounds < 1 || *window <= 0 {
		return errors.New("flows: --rounds and --window must be positive")
	}
	if code, done, err := lab.Reexec(); err != nil {
		return err
	} else if done {
		os.Exit(code)
	}
	if *weaver == "" {
		dir, err := os.MkdirTemp("", "overweave-bench-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		*weaver = filepath.Join(dir, "weaver")
		if text, err := exec.CommandContext(ctx, "go", "build", "-o", *weaver, "github.com/overweave/overweave/examples/weaver").CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, text)
		}
	}
	var results []flowResult
	var rows [][]string
	for _, path := range flowPaths {
		if !strings.Contains(path.name, *only) {
			continue
		}
		r, err := path.measure(ctx, *weaver, *rounds, *window)
		if err != nil {
			return fmt.Errorf("%s: %w", path.name, err)
		}
		results, rows = append(results, r), append(rows, []string{
			r.Path, fmt.Sprintf("%.1f / %.1f", r.Stream[0], r.Stream[1]), fmt.Sprintf("%.2f", r.StreamRatio),
			fmt.Sprintf("%.0f / %.0f", r.Connections[0], r.Connections[1]), fmt.Sprintf("%.2f", r.ConnectionsRatio),
			fmt.Sprint(r.Recorded), fmt.Sprint(r.Dropped),
		})
	}
	if *asJSON {
		return json.NewEncoder(out).Encode(map[string]any{"paths": results})
	}
	return stats.PrintTable(out, []string{"path", "Gbit/s, off / on", "ratio", "connections/s, off / on", "ratio", "recorded", "dropped"}, rows)
}

func (p flowPath) measure(ctx context.Context, weaver string, rounds int, window time.Duration) (r flowResult, err error) {
	var loads [2]tcpLoad
	var client *demo.Host
	for i, extra := range []string{"", " --flow-records"} {
		cluster, clusterErr := demo.NewCluster(demo.ClusterConfig{Hosts: 2, Daemon: weaver, Flags: strings.Fields(p.flags + extra)})
		if clusterErr != nil {
			return r, clusterErr
		}
		defer func() { err = errors.Join(err, cluster.Close()) }()
		server, addr, err := p.start(ctx, cluster)
		if err != nil {
			return r, err
		}
		listener, err := server.Listen("tcp", netip.AddrPortFrom(addr, 8000).String())
		if err != nil {
			return r, err
		}
		defer listener.Close()
		go serveBytes(listener)
		client = cluster.Hosts[0]
		loads[i] = tcpLoad{from: client.Container, to: listener.Addr().String()}
	}
	var streams, connections [3][]float64 // without, with, ratio
	for round := range rounds {
		for i, load := range loads {
			load.window = window / 2
			stream, streamErr := load.stream(ctx)
			load.window = window
			rate, err := load.connections(ctx)
			if err = errors.Join(streamErr, err); err != nil {
				return r, err
			}
			streams[i], connections[i] = append(streams[i], stream), append(connections[i], rate)
		}
		streams[2] = append(streams[2], streams[1][round]/streams[0][round])
		connections[2] = append(connections[2], connections[1][round]/connections[0][round])
		// The recorder handles some connections after the round. That work must not slow the next baseline.
		time.Sleep(window / 2)
	}
	report, err := client.Client.Report(ctx)
	if err != nil {
		return r, err
	}
	recorder := report.Flows.Recorder
	if recorder.Recorded == 0 {
		return r, fmt.Errorf("no connection was recorded: %s", recorder.Fault)
	}
	return flowResult{
		Path: p.name, Recorded: recorder.Recorded, Dropped: recorder.Dropped,
		Stream: [2]float64{stats.Median(streams[0]), stats.Median(streams[1])}, StreamRatio: stats.Median(streams[2]),
		Connections: [2]float64{stats.Median(connections[0]), stats.Median(connections[1])}, ConnectionsRatio: stats.Median(connections[2]),
	}, nil
}

// start launches the daemons, waits for the path, and returns the container for the server.
func (p flowPath) start(ctx context.Context, c *demo.Cluster) (server *lab.Namespace, addr netip.Addr, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, h := range c.Hosts {
		if err := h.Launch(ctx); err != nil {
			return nil, addr, err
		}
	}
	for _, h := range c.Hosts {
		// Closed connections expire at once, so that most of the work for a connection falls into its round.
		err := h.Do(func() error {
			return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close", []byte("0"), 0)
		})
		if err = errors.Join(err, h.Attach(ctx), p.await(ctx, h)); err != nil {
			return nil, addr, err
		}
	}
	first, second := c.Hosts[0], c.Hosts[1]
	if !p.oneHost {
		return second.Container, second.Address.Addr(), first.Reach(ctx, second.Address.Addr())
	}
	if server, err = first.AddContainer("server"); err != nil {
		return nil, addr, err
	}
	att, err := first.Client.Attach(ctx, api.AttachRequest{NetNS: server.Path(), ID: "server"})
	if err != nil {
		return nil, addr, err
	}
	return server, att.Addresses[0].Addr(), nil
}

// await waits until a host uses the path's overlay.
func (p flowPath) await(ctx context.Context, h *demo.Host) error {
	for ; ; time.Sleep(50 * time.Millisecond) {
		r, err := h.Client.Report(ctx)
		if err != nil {
			return fmt.Errorf("wait for %s: %w", p.overlay, err)
		}
		if c := r.Router.Connections; len(c) == 1 && c[0].State == "established" && c[0].Link.Overlay == p.overlay {
			return nil
		}
	}
}
