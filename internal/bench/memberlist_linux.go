package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
)

// The phases are limited so that the whole comparison takes about three minutes.
const (
	startLimit     = 10 * time.Second
	settleLimit    = 50 * time.Second
	settlePause    = 20 * time.Second
	broadcastLimit = 1500 * time.Millisecond
	loadTime       = 20 * time.Second
	recoveryLimit  = 5 * time.Second
	freezeLimit    = 30 * time.Second

	loadThreads = 16 // for each CPU

	// gossipCycle is the interval of the periodic gossip, in both libraries. Peers that have started together
	// gossip together, so a third of a cycle has anything from 90 to 120 % of the mean traffic.
	gossipCycle = 30 * time.Second
)

const (
	rowConvergence = "All peers know all peers"
	rowFrozen      = "All peers report a frozen peer"
	rowAlarms      = "False failure reports under CPU load"
	rowBroadcast   = "Broadcast of 256 bytes reaches all peers"
	rowBytes       = "Idle traffic per peer, with headers"
	rowPackets     = "Idle packets per peer"
	rowCPU         = "Idle CPU time per peer"
	rowMemory      = "Resident memory of the process"
	rowConns       = "Open connections of a typical peer"
)

// clusterConfig configures the child process that runs a cluster.
type clusterConfig struct {
	Library string // mesh or memberlist
	Size    int
	Idle    time.Duration
}

// A column is the process of one cluster, and its results.
type column struct {
	clusterConfig
	process *child
	rows    map[string]string
}

// runMemberlist compares package mesh with hashicorp/memberlist, both encrypted, over loopback sockets.
func runMemberlist(ctx context.Context, args []string, out io.Writer) (err error) {
	fs := flag.NewFlagSet("memberlist", flag.ContinueOnError)
	sizes := fs.String("peers", "100,300", "cluster sizes, separated by commas")
	idle := fs.Duration("idle", gossipCycle, "how long idle traffic is measured; a multiple of "+gossipCycle.String())
	if err := fs.Parse(args); err != nil {
		return err
	}
	if *idle <= 0 || *idle%gossipCycle != 0 {
		return fmt.Errorf("memberlist: --idle must be a multiple of %s, which is the interval of the periodic gossip", gossipCycle)
	}

	var columns []*column
	for _, library := range []string{"mesh", "memberlist"} {
		for text := range strings.SplitSeq(*sizes, ",") {
			size, err := strconv.Atoi(strings.TrimSpace(text))
			if err != nil || size < 3 || size > 5000 {
				return fmt.Errorf("memberlist: invalid cluster size %q, want 3 to 5000", text)
			}
			columns = append(columns, &column{clusterConfig: clusterConfig{library, size, *idle}})
		}
	}
	if err := enterLab(); err != nil {
		return err
	}
	l, err := lab.New()
	if err != nil {
		return err
	}
	defer l.Close()
	var g group
	defer g.close(&err)
	for i, c := range columns {
		h, err := l.Host(strconv.Itoa(i))
		if err != nil {
			return err
		}
		if c.process, err = g.start(ctx, h.Namespace, "cluster", c.clusterConfig, ""); err != nil {
			return err
		}
	}
	for _, phase := range []string{"start", "idle", "broadcast", "load", "freeze"} {
		if err := runPhase(ctx, phase, columns); err != nil {
			return err
		}
	}
	return printColumns(out, columns, *idle)
}

// runPhase takes the clusters through a phase. Phases that mostly wait run in all clusters at once.
func runPhase(ctx context.Context, phase string, columns []*column) (err error) {
	var clusters errgroup.Group
	switch phase {
	case "start", "broadcast":
		clusters.SetLimit(1)
	case "load":
		var g group
		defer g.close(&err)
		if _, err := g.start(ctx, nil, "spin", loadThreads*runtime.NumCPU(), ""); err != nil {
			return err
		}
	}
	for _, c := range columns {
		clusters.Go(func() error {
			fmt.Fprintln(c.process.in, phase) // next reports if the process has exited
			if err := c.process.next(&c.rows); err != nil {
				return fmt.Errorf("%s with %d peers, phase %s: %w", c.Library, c.Size, phase, err)
			}
			return nil
		})
	}
	return clusters.Wait()
}

func printColumns(out io.Writer, columns []*column, idle time.Duration) error {
	slices.SortStableFunc(columns, func(a, b *column) int { return a.Size - b.Size })
	header := []string{""}
	rows := [][]string{{rowConvergence}, {rowFrozen}, {rowAlarms}, {rowBroadcast}, {rowBytes}, {rowPackets}, {rowCPU}, {rowMemory}, {rowConns}}
	for _, c := range columns {
		header = append(header, fmt.Sprintf("%s, %d peers", c.Library, c.Size))
		for i, row := range rows {
			rows[i] = append(row, c.rows[row[0]])
		}
	}
	err := stats.PrintTable(out, header, rows)
	fmt.Fprintf(out, "\nThe CPU load was %d busy threads per CPU for %s. Idle figures cover %s.\n", loadThreads, loadTime, idle)
	if idle < 10*time.Minute {
		fmt.Fprintln(out, "They omit the keep-alives that mesh sends every few minutes, which add up to 30 B/s per peer.")
	}
	return err
}
