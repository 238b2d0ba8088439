package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/ethtool"
	"github.com/overweave/overweave/internal/lab"
)

const (
	// A figure is the median of many short rounds, so that it omits the daemons' periodic work.
	countedRounds = 25
	// countedWindow is the length of a round on the guest's clock: 5 million instructions.
	countedWindow = 5 * time.Millisecond
	// warmUpRounds let TCP open its windows, and the daemons install their flows.
	warmUpRounds = 8
	// shortcutDelay is longer than the two seconds of traffic after which a container has the eBPF shortcut.
	shortcutDelay = 5 * time.Second
)

// counterConfig configures the process in the guest.
type counterConfig struct {
	Program string // the weaver command
	Rows    string // separated by commas
}

// rowCounts is the result of one row, which the process in the guest prints as a line of JSON.
type rowCounts struct {
	Kernel, Go string
	MTU        int
	Rounds     [][]float64 // instructions per unit, by load and round
}

// runCounter measures one row after another. It must run in a [lab.CountingGuest].
func runCounter(ctx context.Context, c counterConfig) error {
	rows, err := choose("row", c.Rows, countedRows())
	if err != nil {
		return err
	}

	for _, row := range rows {
		row.program = c.Program
		counts, err := row.measure(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", row.name, err)
		}
		if err := say(counts); err != nil {
			return err
		}
	}
	return nil
}

// prepareKernel makes the row independent of earlier rows. It unloads the modules that affect the packets
// of all namespaces, and then loads the row's module.
func (r countedRow) prepareKernel(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()

	for _, module := range []string{"esp4_offload", "esp6_offload", "br_netfilter"} {
		// The module stays in use until the kernel has removed the namespaces of the previous row.
		err := poll(ctx, func() (bool, error) {
			err := unix.DeleteModule(module, unix.O_NONBLOCK)
			return !errors.Is(err, unix.EAGAIN), err
		})
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("unload %s: %w", module, err)
		}
	}

	if r.module == "" {
		return nil
	}
	return lab.LoadModule(ctx, r.module)
}

// measure builds the row's pair, counts the instructions of all loads, and removes the pair.
func (r countedRow) measure(ctx context.Context) (counts rowCounts, err error) {
	if err := r.prepareKernel(ctx); err != nil {
		return counts, err
	}

	p := &pair{mode: r.mode, options: new(options)}
	defer p.close(&err)
	p.mode.setup = r.prepare
	if err := p.connect(ctx); err != nil {
		return counts, err
	}

	// A garbage collection in this process would add a third to the counts while it runs.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))

	for _, load := range countedLoads() {
		rounds, err := r.count(p, load)
		if err != nil {
			return counts, fmt.Errorf("%s: %w", load.title, err)
		}
		counts.Rounds = append(counts.Rounds, rounds)
	}

	counts.Kernel = kernelRelease()
	counts.Go = runtime.Version()
	counts.MTU = p.mtu
	return counts, r.checkDaemons(ctx, p)
}

// prepare joins the containers, and waits until the daemons, if any, use the row's path.
func (r countedRow) prepare(ctx context.Context, p *pair) error {
	// Unencrypted rows pass whole GSO packets over the link, like a card with perfect offloads.
	// Encrypted packets are never that large.
	if r.carrier == vxlanInESP || r.carrier == wireGuardTunnel {
		for i, h := range p.hosts {
			if err := h.Do(func() error { return receiveWithGRO(p.devices[i]) }); err != nil {
				return err
			}
		}
	}

	if err := r.setup(ctx, p); err != nil {
		return err
	}

	err := poll(ctx, func() (bool, error) {
		err := errors.Join(p.reach(ctx), r.checkDaemons(ctx, p))
		return err == nil, err
	})
	if err != nil || r.weaverMode != bridgedMode {
		return err
	}

	// The report shows the shortcut as soon as one direction has it.
	_, err = p.pings(ctx, int(shortcutDelay/pingInterval))
	return err
}

// receiveWithGRO makes a veth device merge the packets that it receives, as the driver of a card does.
// A veth device skips GRO if its peer has TSO, so both ends need this.
func receiveWithGRO(device string) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	for _, tso := range []ethtool.Feature{
		"tx-tcp-segmentation", "tx-tcp6-segmentation", "tx-tcp-ecn-segmentation", "tx-tcp-mangleid-segmentation",
	} {
		if err := ethtool.Disable(fd, device, tso); err != nil {
			return fmt.Errorf("disable %s: %w", tso, err)
		}
	}
	return ethtool.Enable(fd, device, "rx-gro")
}

// count returns the instructions per unit of a load in each round.
func (r countedRow) count(p *pair, load countedLoad) (rounds []float64, err error) {
	c := &conversation{patience: stallTimeout}
	defer c.close(&err)
	if err := c.open(p, load.socketType); err != nil {
		return nil, err
	}

	for range warmUpRounds {
		if _, err := countRound(c, load); err != nil {
			return nil, err
		}
	}

	before, err := p.pathCounters()
	if err != nil {
		return nil, err
	}

	var total tally
	for range countedRounds {
		one, err := countRound(c, load)
		if err != nil {
			return nil, err
		}
		rounds = append(rounds, float64(one.busy)/float64(one.units))
		total.add(one)
	}

	after, err := p.pathCounters()
	if err != nil {
		return nil, err
	}
	return rounds, r.carrier.check(after.since(before), total, load.unitBytes)
}

// A round is the work of the guest's CPU while a load ran. A busy nanosecond is one instruction.
type round struct {
	units      int
	busy, idle time.Duration
}

// A tally sums up the rounds of a load.
type tally struct {
	units   int
	busy    time.Duration // of the rounds that have not stalled
	stalled int           // the number of rounds in which the CPU was mostly idle
}

func (t *tally) add(r round) {
	t.units += r.units
	if r.idle > r.busy {
		t.stalled++
	} else {
		t.busy += r.busy
	}
}

func countRound(c *conversation, load countedLoad) (r round, err error) {
	// Reading the idle time takes many instructions, so it stays outside of the measured time.
	idleBefore, err := idleTime()
	if err != nil {
		return r, err
	}

	start := time.Now()
	var elapsed time.Duration
	for elapsed < countedWindow {
		units, err := load.step(c)
		if err != nil {
			return r, err
		}
		r.units += units
		elapsed = time.Since(start)
	}

	idleAfter, err := idleTime()
	r.idle = idleAfter - idleBefore
	r.busy = elapsed - r.idle
	return r, err
}

// idleTime returns how long the only CPU has been idle. /proc/stat would round it to 10 ms.
func idleTime() (time.Duration, error) {
	timers, err := os.ReadFile("/proc/timer_list")
	if err != nil {
		return 0, err
	}

	var sum time.Duration
	for _, field := range []string{".idle_sleeptime", ".iowait_sleeptime"} {
		_, rest, _ := strings.Cut(string(timers), field)
		var slept time.Duration
		if _, err := fmt.Sscanf(strings.TrimLeft(rest, " :"), "%d", &slept); err != nil {
			return 0, fmt.Errorf("read %s in /proc/timer_list: %w", field, err)
		}
		sum += slept
	}
	return sum, nil
}
