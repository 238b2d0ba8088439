package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/bench/stats"
)

const (
	// growthLimit is how many times as much an operation on one item may cost at the large size.
	growthLimit = 2
	// daemonNoise is the error, in seconds, of the daemon's share in one command. It keeps a command
	// that hardly involves the daemon from getting a random growth.
	daemonNoise = 0.0005
)

// A cpuCost is the CPU time of an operation in seconds. In an idleRow, it is a share of a core.
type cpuCost struct {
	Total   float64 `json:"total"`
	Process float64 `json:"process"` // the part of Total that the daemon, or the SDK's process, has used
}

// A breadthResult holds the costs of a row at the usual size and at the large size.
type breadthResult struct {
	row
	Costs     [2]cpuCost   `json:"costs"` // the medians of Rounds
	PeerCosts [2]cpuCost   `json:"peer_costs,omitzero"`
	Growth    float64      `json:"growth"`
	OverLimit bool         `json:"over_limit,omitempty"`
	Rounds    [][2]cpuCost `json:"rounds"`
	Failed    string       `json:"failed,omitempty"`
}

type breadthReport struct {
	Seed     uint64           `json:"seed"`
	Scale    float64          `json:"scale"`
	CPUs     int              `json:"cpus"`
	Kernel   string           `json:"kernel"`
	Go       string           `json:"go"`
	Subjects [][2]string      `json:"subjects"` // the descriptions of both sizes
	Rows     []*breadthResult `json:"rows"`
}

// fail records the error of a step. A step without a row gets its name from the other steps of its cycle.
func (r *breadthResult) fail(err error, cycle []*breadthResult) {
	r.Failed = err.Error()
	if r.Name == "" {
		named := slices.IndexFunc(cycle, func(other *breadthResult) bool { return other.Name != "" })
		r.Name = "preparation of " + cycle[named].Name
	}
}

// summarize computes the medians and the growth.
func (r *breadthResult) summarize() {
	for size := range r.Costs {
		var total, process []float64
		for _, round := range r.Rounds {
			total = append(total, round[size].Total)
			process = append(process, round[size].Process)
		}
		r.Costs[size] = cpuCost{stats.Median(total), stats.Median(process)}
	}

	usual, large := r.Costs[0], r.Costs[1]
	if usual.Total == 0 {
		return
	}

	// The constant cost of starting a command would hide the growth of the daemon's share.
	r.Growth = large.Total / usual.Total
	if large.Process > daemonNoise {
		r.Growth = max(r.Growth, large.Process/max(usual.Process, daemonNoise))
	}
	r.OverLimit = r.Kind == itemRow && r.Growth > growthLimit
}

// finish summarizes the rows, moves the peers' costs into the rows that name them, and sorts the rows.
func (r *breadthReport) finish() {
	peers := map[string][2]cpuCost{}
	for _, result := range r.Rows {
		result.summarize()
		if result.Kind == peerRow {
			peers[result.Name] = result.Costs
		}
	}

	r.Rows = slices.DeleteFunc(r.Rows, func(result *breadthResult) bool { return result.Kind == peerRow && result.Failed == "" })
	for _, result := range r.Rows {
		result.PeerCosts = peers[result.Peer]
	}
	slices.SortStableFunc(r.Rows, func(a, b *breadthResult) int { return cmp.Compare(b.Growth, a.Growth) })
}

// failures returns the errors of all rows.
func (r *breadthReport) failures() (err error) {
	for _, result := range r.Rows {
		if result.Failed != "" {
			err = errors.Join(err, fmt.Errorf("%s: %s", result.Name, result.Failed))
		}
	}
	return err
}

func (r *breadthReport) write(f *flags, out io.Writer) error {
	var rows [][]string
	for _, result := range r.Rows {
		rows = append(rows, result.cells())
	}
	header := []string{"Operation", "Kind", "Usual", "Tenfold", "Daemon, usual", "Daemon, tenfold", "Growth", "Peer, usual and tenfold"}
	if err := f.reportRows(out, r, header, rows); err != nil || f.json {
		return err
	}

	fmt.Fprintf(out, "\nCPU time per operation. Seed %d, %d CPUs, Linux %s, %s.\n", r.Seed, r.CPUs, r.Kernel, r.Go)
	fmt.Fprintf(out, "OVER marks an operation on one item that grows more than %d times. The usual sizes were:\n", growthLimit)
	for _, sizes := range r.Subjects {
		fmt.Fprintln(out, "*", sizes[0])
	}
	return nil
}

func (r *breadthResult) cells() []string {
	growth := fmt.Sprintf("%.1f", r.Growth)
	if r.Failed != "" {
		growth = "FAILED"
	} else if r.OverLimit {
		growth = "OVER " + growth
	}

	var daemon [2]string
	if r.Costs[1].Process != r.Costs[1].Total {
		daemon = [2]string{r.format(r.Costs[0].Process), r.format(r.Costs[1].Process)}
	}

	var peer string
	if r.PeerCosts[0].Total > 0 {
		peer = fmt.Sprintf("%s: %s, %s", r.Peer, r.format(r.PeerCosts[0].Total), r.format(r.PeerCosts[1].Total))
	}

	return []string{r.Name, string(r.Kind), r.format(r.Costs[0].Total), r.format(r.Costs[1].Total), daemon[0], daemon[1], growth, peer}
}

// format returns a cost of the row with its unit.
func (r *breadthResult) format(cost float64) string {
	if r.Kind == idleRow {
		return fmt.Sprintf("%.2f %%", 100*cost)
	}
	if cost == 0 {
		return "0"
	}

	units := strings.Fields("s ms µs ns")
	for cost < 1 && len(units) > 1 {
		cost *= 1000
		units = units[1:]
	}
	if cost < 10 {
		return fmt.Sprintf("%.1f %s", cost, units[0])
	}
	return fmt.Sprintf("%.0f %s", cost, units[0])
}
