package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/odp"
)

// odpResult is what runODP measures. Rates are per second.
type odpResult struct {
	Flows      int     `json:"flows"`
	Single     float64 `json:"put_one_by_one"`
	Batch      float64 `json:"put_in_batches"`
	ToolPut    float64 `json:"put_by_ovs_dpctl"`
	Dump       float64 `json:"dump_and_print"`
	ToolDump   float64 `json:"dump_by_ovs_dpctl"`
	Misses     int     `json:"misses"`
	Miss       float64 `json:"misses_handled"`
	SwitchMiss float64 `json:"misses_handled_by_ovs_vswitchd"`
	Flow       string  `json:"flow_of_a_miss"`
	SwitchFlow string  `json:"flow_of_a_miss_by_ovs_vswitchd"`
	Missing    string  `json:"missing,omitempty"` // why a figure of another program is 0

	Cost       missCost `json:"cost_of_a_miss"`
	SwitchCost missCost `json:"cost_of_a_miss_by_ovs_vswitchd"`
}

// runODP measures package odp next to the tools of Open vSwitch, on the same kernel: a guest's if this one has no datapath.
func runODP(ctx context.Context, args []string, out io.Writer) error {
	fs := flag.NewFlagSet("odp", flag.ContinueOnError)
	flows := fs.Int("flows", 10000, "flows to put and to list")
	misses := fs.Int("misses", 2500, "packets of new pairs of addresses, in each of three rounds")
	profile := fs.String("cpuprofile", "", "write a profile of our handling of misses to this file")
	serve := fs.Bool("serve", false, "be the switch that misses are measured on (how the measurement starts it)")
	asJSON := fs.Bool("json", false, "print one JSON object")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if *serve {
		return serveMisses(ctx, *profile, out)
	}
	if done, err := elsewhere(lab.OpenVSwitch); done || err != nil {
		return err
	}
	r := odpResult{Flows: *flows, Misses: *misses}
	if err := r.measureFlows(ctx); err != nil {
		return err
	}
	if err := r.measureMisses(ctx, *profile); err != nil {
		return err
	}
	if *asJSON {
		return json.NewEncoder(out).Encode(r)
	}
	r.print(out)
	return nil
}

func (r *odpResult) print(out io.Writer) {
	line := func(what string, ours, theirs float64, who string) {
		fmt.Fprintf(out, "%-34s %10.0f/s   %-14s %10.0f/s   ratio %.2f\n", what, ours, who, theirs, ours/max(theirs, 1e-9))
	}
	fmt.Fprintf(out, "%d flows, %d misses\n", r.Flows, r.Misses)
	line("put in batches", r.Batch, r.Single, "one by one")
	line("put in batches", r.Batch, r.ToolPut, "ovs-dpctl")
	line("list and print", r.Dump, r.ToolDump, "ovs-dpctl")
	line("misses: upcall, flow, execute", r.Miss, r.SwitchMiss, "ovs-vswitchd")
	fmt.Fprintf(out, "a miss costs us:           %s\na miss costs ovs-vswitchd: %s\n", r.Cost, r.SwitchCost)
	fmt.Fprintf(out, "the flow of a miss, ours:         %s\nthe flow of a miss, ovs-vswitchd: %s\n", r.Flow, r.SwitchFlow)
	if r.Missing != "" {
		fmt.Fprintln(out, "missing:", r.Missing)
	}
}

const odpBenchName = "odpbench"

func (r *odpResult) measureFlows(ctx context.Context) error {
	c, err := odp.Open(ctx, odp.Config{Timeout: time.Minute})
	if err != nil {
		return err
	}
	defer c.Close()
	dp, err := c.CreateDatapath(ctx, odp.DatapathSpec{Name: odpBenchName, Features: odp.Unaligned | odp.PerCPU, UpcallPIDs: []uint32{1}})
	if err != nil {
		return err
	}
	defer func() { _ = c.DeleteDatapath(context.WithoutCancel(ctx), dp.Index) }()
	flows := manyFlows(r.Flows)
	if r.Single, err = r.rate(func() error {
		for _, f := range flows {
			if err := c.PutFlow(ctx, dp.Index, f); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		return err
	}
	if err := c.FlushFlows(ctx, dp.Index); err != nil {
		return err
	}
	var b odp.Batch
	if r.Batch, err = r.rate(func() error {
		for _, f := range flows {
			b.PutFlow(dp.Index, f)
		}
		return c.Run(ctx, &b)
	}); err != nil {
		return err
	}
	if r.Dump, err = r.medianRate(func() error { return printFlows(ctx, c, dp.Index, r.Flows) }); err != nil {
		return err
	}
	return r.measureTool(ctx, c, dp.Index, flows)
}

// rate returns how many flows per second f handles.
func (r *odpResult) rate(f func() error) (float64, error) {
	start := time.Now()
	err := f()
	return float64(r.Flows) / time.Since(start).Seconds(), err
}

// medianRate is the median of five.
func (r *odpResult) medianRate(f func() error) (float64, error) {
	var rates []float64
	for range 5 {
		rate, err := r.rate(f)
		if err != nil {
			return 0, err
		}
		rates = append(rates, rate)
	}
	return stats.Median(rates), nil
}

func manyFlows(n int) (flows []odp.Flow) {
	for i := range n {
		src := odp.MAC{2, 1, byte(i >> 16), byte(i >> 8), byte(i), 1}
		flows = append(flows, odp.Flow{
			Match:   odp.Match{odp.Exact(odp.InPort(1)), odp.Exact(odp.Ethernet{Src: src, Dst: odp.MAC{2, 0, 0, 0, 0, 2}}), odp.Exact(odp.TypeARP)},
			Actions: []odp.Action{odp.Output(2)},
		})
	}
	return flows
}

func printFlows(ctx context.Context, c *odp.Conn, dp odp.Index, want int) error {
	n := 0
	for f, err := range c.Flows(ctx, dp, odp.DumpOptions{}) {
		if err != nil {
			return err
		}
		fmt.Fprintln(io.Discard, f)
		n++
	}
	if n != want {
		return fmt.Errorf("%d flows listed instead of %d", n, want)
	}
	return nil
}

// measureTool has ovs-dpctl do the same.
func (r *odpResult) measureTool(ctx context.Context, c *odp.Conn, dp odp.Index, flows []odp.Flow) error {
	if _, err := exec.LookPath("ovs-dpctl"); err != nil {
		r.Missing = "ovs-dpctl (Debian's openvswitch-switch)"
		return nil
	}
	file, err := os.CreateTemp("", "flows")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	for _, f := range flows {
		all, err := f.Match.Complete()
		if err != nil {
			return err
		}
		fmt.Fprintf(file, "%s,arp() %s\n", odp.Match(all), odp.Notation{}.Actions(f.Actions))
	}
	if err := errors.Join(file.Close(), c.FlushFlows(ctx, dp)); err != nil {
		return err
	}
	tool := func(args ...string) error {
		cmd := exec.CommandContext(ctx, "ovs-dpctl", args...)
		cmd.Stdout = io.Discard
		msg := &limited{}
		cmd.Stderr = msg
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("ovs-dpctl %v: %w: %s", args, err, msg.b)
		}
		return nil
	}
	if r.ToolPut, err = r.rate(func() error { return tool("add-flows", odpBenchName, file.Name()) }); err != nil {
		return err
	}
	if err := printFlows(ctx, c, dp, r.Flows); err != nil {
		return fmt.Errorf("after ovs-dpctl add-flows: %w", err)
	}
	r.ToolDump, err = r.medianRate(func() error { return tool("dump-flows", odpBenchName) })
	return err
}

// limited keeps the beginning of what a command says.
type limited struct{ b []byte }

func (l *limited) Write(p []byte) (int, error) {
	if len(l.b) < 1000 {
		l.b = append(l.b, p...)
	}
	return len(p), nil
}

// elsewhere runs this measurement in a guest kernel if the running one lacks a feature, and reports whether it did.
func elsewhere(needs ...lab.Feature) (done bool, err error) {
	code, done, err := lab.ReexecOnKernel(needs...)
	if err == nil && done && code != 0 {
		err = fmt.Errorf("in the guest kernel: exit code %d", code)
	}
	return done, err
}

// missCost is what one miss costs the process that handles it: time of its threads, in which the kernel also puts the flow, runs the
// actions and hands the frame to the receiver's device. The sender's time, in which the kernel finds the miss, is not in it. User-mode
// Linux, as in a guest, counts nearly all of it as the process's own; the sum can be compared.
type missCost struct {
	User   float64            `json:"user_us"`   // microseconds
	System float64            `json:"system_us"` // microseconds
	Calls  map[string]float64 `json:"system_calls,omitempty"`

	Uncounted string `json:"system_calls_missing,omitempty"` // why Calls is empty
}

func (c missCost) String() string {
	names := make([]string, 0, len(c.Calls))
	total := 0.0
	for name, n := range c.Calls {
		names, total = append(names, name), total+n
	}
	slices.SortFunc(names, func(a, b string) int {
		if c.Calls[a] != c.Calls[b] {
			return int(1e6 * (c.Calls[b] - c.Calls[a]))
		}
		return strings.Compare(a, b)
	})
	s := fmt.Sprintf("%.1f us in itself, %.1f us in the kernel, ", c.User, c.System)
	if c.Uncounted != "" {
		return s + "system calls not counted: " + c.Uncounted
	}
	s += fmt.Sprintf("%.2f system calls", total)
	for _, name := range names[:min(6, len(names))] {
		s += fmt.Sprintf(" %s %.2f", name, c.Calls[name])
	}
	return s
}

// processTime divides what time a process takes during f by a count.
func processTime(pid, count int, f func() error) (c missCost, err error) {
	user, system, err := processTicks(pid)
	if err != nil {
		return c, err
	}
	if err := f(); err != nil {
		return c, err
	}
	userEnd, systemEnd, err := processTicks(pid)
	const tick = 1e6 / 100 // microseconds of a tick as /proc tells them
	c.User, c.System = tick*float64(userEnd-user)/float64(count), tick*float64(systemEnd-system)/float64(count)
	return c, err
}

// processTicks reads /proc/PID/stat.
func processTicks(pid int) (user, system uint64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, 0, err
	}
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:])) // begins with field 3 of proc(5)
	if len(fields) < 13 {
		return 0, 0, errors.New("/proc/PID/stat is too short")
	}
	user, err = strconv.ParseUint(fields[11], 10, 64)
	system, serr := strconv.ParseUint(fields[12], 10, 64)
	return user, system, errors.Join(err, serr)
}

// systemCalls has strace count a process's system calls during f and divides them by a count. strace slows the process down, so that it
// finds more to do at each turn: the numbers of two processes can be compared, and not be multiplied by a rate.
func systemCalls(ctx context.Context, pid, count int, f func() error) (map[string]float64, error) {
	table, err := os.CreateTemp("", "calls")
	if err != nil {
		return nil, err
	}
	defer os.Remove(table.Name())
	defer table.Close()
	cmd := exec.CommandContext(ctx, "strace", "-f", "-c", "-U", "calls,name", "-o", table.Name(), "-p", strconv.Itoa(pid))
	attached, err := cmd.StderrPipe() // where it says so
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	said := make([]byte, 200)
	n, err := attached.Read(said)
	if err != nil || !bytes.Contains(said[:n], []byte("attached")) {
		err = fmt.Errorf("strace: %q %w", said[:n], err)
	} else {
		err = f()
	}
	err = errors.Join(err, cmd.Process.Signal(unix.SIGINT))
	_, _ = io.Copy(io.Discard, attached)
	_ = cmd.Wait() // it ends with the signal
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(table)
	return callTable(string(text), count), err
}

// callTable reads lines of a number and a name.
func callTable(text string, count int) map[string]float64 {
	calls := make(map[string]float64)
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) != 2 || fields[1] == "total" {
			continue
		}
		if n, err := strconv.ParseUint(fields[0], 10, 64); err == nil {
			calls[fields[1]] = float64(n) / float64(count)
		}
	}
	return calls
}
